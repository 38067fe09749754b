"""No command of `ioctl`, `prctl` and their kind reaches the kernel if it could show the host."""

import sys

import pytest
from supervised import supervise

pytestmark = pytest.mark.slow

START = """
import ctypes, fcntl, mmap, os, socket, struct, termios, time
libc, room = ctypes.CDLL(None), ctypes.create_string_buffer(512)
listener = socket.create_server(("127.0.0.1", 0))
tcp, accepted = socket.create_connection(listener.getsockname()), listener.accept()[0]
accepted.send(b"hello"), tcp.recv(1)
file = os.open("/tmp/file", os.O_CREAT)
"""

GAPS = {
    "libc.ioctl(file, 0x80086601, room)": (-1, "the request 0x80086601 of ioctl"),
    "libc.fcntl(file, fcntl.F_SETLEASE, 0)": (-1, "the command 1024 of fcntl"),
    "libc.prctl(26, 1)": (-1, "the option 26 of prctl"),
    "libc.syscall(56, 0x1011, 0, 0, 0, 0)": (-1, "the flags 0x1000 of clone"),
    "libc.setsockopt(libc.socket(1, 2, 0), 1, 29, room, 4)": (-1, "timestamps of messages"),
    "libc.recv(tcp.fileno(), None, 1, socket.MSG_TRUNC)": (-1, "a read that discards bytes"),
    "libc.ioctl(tcp.fileno(), termios.TIOCOUTQ, room)": (0, "the number of unacknowledged bytes"),
    "libc.fcntl(tcp.fileno(), fcntl.F_SETFL, os.O_ASYNC)": (0, "SIGIO for a thread that waits"),
    "libc.kill(os.getpid(), 20)": (0, "a stop by job control"),
}

MODELS = """
assert libc.prctl(0x41555856, room, 512, 0, 0) == -1, "PR_GET_AUXV leads to the real clock"
assert libc.arch_prctl(0x1021, room) == -1, "the real processor has these features"
libc.personality(0)
assert libc.personality(-1) == 0x40000, "addresses become random"

untouched = (ctypes.c_char * 8192).from_buffer(mmap.mmap(-1, 8192))
assert libc.mincore(untouched, 8192, room) == 0 and room.value == b"\\1\\1"

time.sleep(1000)
libc.shmctl(libc.shmget(0, 1, 0o600), 2, room)
attached, _, changed = struct.unpack_from("3q", room, 56)
assert attached == 0 and 0 <= time.time() - changed < 2

assert libc.recv(tcp.fileno(), room, 9, socket.MSG_ERRQUEUE) == -1 and tcp.recv(9) == b"ello"

(udp := socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", 0))
udp.sendto(b"seven !", udp.getsockname()), udp.recv(1, socket.MSG_PEEK)
assert fcntl.ioctl(udp, termios.FIONREAD, bytes(4)) == struct.pack("i", 7)
print("done")
"""


def test_a_command_without_a_model_is_a_gap(capfd: pytest.CaptureFixture[str]) -> None:
    end = supervise(sys.executable, "-Sc", f"{START}print({', '.join(GAPS)})")
    results = map(int, capfd.readouterr().err.split())
    assert [*zip(results, (each.feature for each in end.gaps), strict=True)] == [*GAPS.values()]


def test_a_command_shows_neither_the_host_nor_how_sockets_are_made(capfd: pytest.CaptureFixture[str]) -> None:
    end = supervise(sys.executable, "-Sc", START + MODELS)
    assert capfd.readouterr().err == "done\n" and not end.gaps
