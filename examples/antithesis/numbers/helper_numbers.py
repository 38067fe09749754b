"""What the commands share. As the program of the client's container, it reports that the servers are ready."""

import signal
import socket
import time
from pathlib import Path

from antithesis.assertions import always
from antithesis.lifecycle import setup_complete

SERVERS = ("db1", "db2")


def ask(server, number=""):
    with socket.create_connection((server, 7000), timeout=2) as connection:
        connection.sendall(f"{number}\n".encode())
        answer = connection.makefile().readline()
    if not answer:
        raise ConnectionError("no answer")
    return answer.split()


def ask_until_answered(server):
    while True:
        try:
            return ask(server)
        except OSError:
            time.sleep(0.2)


def add(server, number):
    """Adds a number, and notes that the server has acknowledged it."""
    ask(server, number)
    with Path(f"/tmp/{server}").open("a") as acknowledged:
        acknowledged.write(f"{number}\n")


def check(server):
    acknowledged = Path(f"/tmp/{server}").read_text().split()
    lost = sorted({*acknowledged} - {*ask_until_answered(server)})
    always(not lost, "Acknowledged numbers are never lost", {"server": server, "lost": lost[:3]})


if __name__ == "__main__":
    for each in SERVERS:
        ask_until_answered(each)
    setup_complete({})
    signal.pause()
