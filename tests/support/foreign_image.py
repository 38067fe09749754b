"""A database in an image that contains only one static program: no shell, no Python, no libraries."""

import io
import shutil
import subprocess
import tarfile
import tempfile
from functools import cache
from pathlib import Path

import pytest

import sunder
from sunder.harness.worlds.containers.engine import Engine

IMAGE = "sunder-test-tiny"
PORT = 7000

SOURCE = r"""
#include <arpa/inet.h>
#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static long stored(const char *text) {
    char found[32] = {0};
    int file = open("/data/value", text ? O_CREAT | O_WRONLY | O_TRUNC : O_RDONLY, 0644);
    if (file < 0) return 0;
    if ((text ? write(file, text, strlen(text)) : read(file, found, 31)) < 0) exit(2);
    close(file);
    return atol(text ? text : found);
}

/* One register. "w5" writes 5, "r" returns the value, "t" returns the wall clock. */
int main(void) {
    struct sockaddr_in place = {.sin_family = AF_INET, .sin_port = htons(7000)};
    struct pollfd all[64] = {{.fd = socket(AF_INET, SOCK_STREAM, 0), .events = POLLIN}};
    int count = 1, one = 1;
    long value = stored(0);
    signal(SIGTERM, _exit);  /* the kernel hides this signal from process 1 unless it has a handler */
    setsockopt(all[0].fd, SOL_SOCKET, SO_REUSEADDR, &one, sizeof one);
    if (bind(all[0].fd, (struct sockaddr *)&place, sizeof place) || listen(all[0].fd, 64)) return 1;
    puts("ready");
    fflush(stdout);
    for (;;) {
        poll(all, count, -1);
        if (all[0].revents && count < 64) all[count++] = (struct pollfd){.fd = accept(all[0].fd, 0, 0), .events = POLLIN};
        for (int i = 1; i < count; i++) {
            char text[32] = {0};
            if (!all[i].revents) continue;
            if (read(all[i].fd, text, 31) <= 0) {
                close(all[i].fd);
                all[i--] = all[--count];
                continue;
            }
            if (text[0] == 'w') value = stored(text + 1);
            dprintf(all[i].fd, "%ld\n", text[0] == 't' ? (long)time(0) : value);
        }
    }
}
"""


@cache
def build(client: Engine) -> str:
    """Compiles the program and makes the image. Returns its name."""
    compiler = shutil.which("cc")
    if compiler is None:
        pytest.skip("no C compiler here: apt-get install gcc")
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder) / "tiny"
        subprocess.run(
            [compiler, "-static", "-O1", "-x", "c", "-", "-o", program], input=SOURCE.encode(), check=True
        )
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            tar.add(program, "tiny")
    client.api.import_image_from_data(
        packed.getvalue(), repository=IMAGE, tag="latest", changes=['ENTRYPOINT ["/tiny"]']
    )
    return IMAGE


class Client(sunder.Client):
    port = PORT
    timeout_seconds = 1.0

    def open(self, node: sunder.Node) -> None:
        import socket

        self.connection = socket.create_connection((node.address, node.port), 1)

    def read(self, key: str) -> int:
        return self.ask("r")

    def write(self, key: str, value: int) -> None:
        self.ask(f"w{value}")

    def seconds(self) -> int:
        return self.ask("t")

    def ask(self, text: str) -> int:
        self.connection.sendall(text.encode())
        answer = self.connection.recv(32)
        if not answer:
            raise ConnectionError("closed")
        return int(answer)


class Tiny(sunder.Database):
    """Three nodes that each have their own register."""

    client = Client
    image = IMAGE
    data = "/data"
    timing = sunder.Timing(formation_seconds=0.2)  # the nodes share nothing, so waiting is useless
    checks = sunder.Checks(waived={"formation": "the nodes share nothing"})
    tolerance = sunder.Tolerance(survives=("wipe", "rollback"))
