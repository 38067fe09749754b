"""Scenes with faults, as a program on a node sees them. This file runs in lockstep, as the controller and on each node.

Each scene runs on the node `a`, and gets a function that lets the controller ask the supervisor. The node `b` echoes,
and answers `5?` with five bytes.
"""

import ctypes
import errno
import json
import mmap
import os
import select
import socket
import socketserver
import struct
import sys
import threading
import time

SCENES = {}
ECHO, CONTROL = ("10.0.0.2", 7), ("10.0.0.254", 9)
BOTH_WAYS = [["a", "b"], ["b", "a"]]


def scene(function):
    SCENES[function.__name__] = function
    return function


def time_call(function, *arguments):
    """Returns the result of a call or the name of its error, and its seconds."""
    began = time.monotonic()
    try:
        result = function(*arguments)
    except OSError as problem:
        result = errno.errorcode[problem.errno]
    return result.decode() if isinstance(result, bytes) else result, round(time.monotonic() - began, 1)


def connect(**options):
    (client := socket.socket()).connect(ECHO)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, "TCP_KEEPIDLE" in options)
    for name, value in options.items():
        client.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
    return client


def heal_after(ask, seconds):
    threading.Timer(seconds, ask, ["partition"], {"links": []}).start()


@scene
def connecting_times_out(ask):
    ask("partition", links=[["b", "a"]])
    return time_call(socket.socket().connect, ECHO)


@scene
def connecting_is_refused(ask):
    ask("partition", links=BOTH_WAYS, mode="reject")
    return time_call(socket.socket().connect, ECHO)


@scene
def bytes_wait_for_the_retransmission_after_the_heal(ask):
    client = connect()
    ask("partition", links=BOTH_WAYS)
    heal_after(ask, 4)
    client.send(b"x")
    return time_call(client.recv, 1)


@scene
def held_bytes_arrive_at_the_heal_whichever_way_is_cut(ask):
    def send_twice(link):
        client = connect()
        ask("partition", links=[link], mode="hold")
        heal_after(ask, 4)
        client.send(b"x")
        time.sleep(1)
        client.sendall(bytes(50_000))
        return time_call(client.makefile("rb").read, 50_001)[1]

    return [*map(send_twice, BOTH_WAYS)]


@scene
def a_slow_link_delays_a_datagram(ask):
    ask("impair", fault={"kind": "delay", "links": [["a", "b"]], "delay_ms": 700})
    (udp := socket.socket(type=socket.SOCK_DGRAM)).connect(ECHO)
    udp.send(b"x")
    refusal = time_call(udp.recv, 1)
    ask("impair", fault=None)
    return refusal


@scene
def sending_times_out(ask):
    client = connect(TCP_USER_TIMEOUT=5000)
    ask("partition", links=BOTH_WAYS)
    client.send(b"x")
    return time_call(client.recv, 1)


@scene
def sending_is_reset(ask):
    client = connect()
    ask("partition", links=BOTH_WAYS, mode="reject")
    client.send(b"x")
    return time_call(client.recv, 1)


@scene
def keepalive_times_out(ask):
    client = connect(TCP_KEEPIDLE=10, TCP_KEEPINTVL=2, TCP_KEEPCNT=3)
    ask("partition", links=BOTH_WAYS)
    return time_call(client.recv, 1)


@scene
def keepalive_rests_while_bytes_are_retransmitted(ask):
    client = connect(TCP_KEEPIDLE=10, TCP_KEEPINTVL=2, TCP_KEEPCNT=3)
    ask("partition", links=BOTH_WAYS)
    client.send(b"x")
    return time_call(client.recv, 1)


@scene
def the_user_timeout_also_limits_keepalive_connecting_and_a_full_window(ask):
    full = time_call(connect(TCP_USER_TIMEOUT=3000).sendall, bytes(8 << 20))
    idle = connect(TCP_KEEPIDLE=2, TCP_KEEPINTVL=1, TCP_KEEPCNT=2, TCP_USER_TIMEOUT=8000)
    ask("partition", links=BOTH_WAYS)
    (new := socket.socket()).setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2000)
    return time_call(idle.recv, 1), time_call(new.connect, ECHO), full[0]


@scene
def the_user_timeout_spares_a_slow_reader(ask):
    listener = socket.create_server(("127.0.0.1", 0))
    writer, (reader, _) = socket.create_connection(listener.getsockname()), listener.accept()
    writer.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 1000)

    def read_slowly():
        while reader.recv(12_000):
            time.sleep(0.1)

    threading.Thread(target=read_slowly, daemon=True).start()
    return time_call(writer.sendall, bytes(3 << 20))[0]


@scene
def a_node_learns_its_address_from_a_public_one_that_it_cannot_reach(ask):
    (udp := socket.socket(type=socket.SOCK_DGRAM)).connect(("8.8.8.8", 53))
    return udp.getsockname()[0], time_call(udp.send, b"x")[0]


@scene
def data_outside_the_data_directory_is_noticed_however_it_is_written(ask):
    os.makedirs("/tmp/store/new")
    for number in range(2):
        time.sleep(0.2)
        os.system(f"echo >/tmp/store/new/{number}; mv /tmp/store/new/{number} /tmp/store/renamed")
    os.ftruncate(file := os.open("/tmp/store/mapped", os.O_CREAT | os.O_RDWR), 4)
    with mmap.mmap(file, 4), mmap.mmap(-1, 4):
        return ask("list_stores", node="a", since_ns=0, spared=["/data/"])


@scene
def keepalive_finds_a_half_open_connection(ask):
    client = connect(TCP_KEEPIDLE=10)
    ask("partition", links=[["b", "a"]], mode="reject")
    client.send(b"x")  # the answer is rejected, so only the other end is reset
    heal_after(ask, 1)
    return time_call(client.recv, 1)


@scene
def a_machine_without_power_neither_closes_nor_refuses(ask):
    client = connect()
    ask("unplug", node="b")
    client.settimeout(100)
    refusal = time_call(socket.socket().connect, (ECHO[0], 1))
    ask("plug_in", node="b")
    is_silent = not select.select([client], [], [], 100)[0]
    client.send(b"x")
    return refusal, is_silent, time_call(client.recv, 1)


@scene
def only_a_message_of_several_packets_arrives_in_pieces(ask):
    def is_split(size):
        with connect() as client:
            client.send(b"%d?" % size)
            return len(client.recv(size)) < size

    return [sorted({is_split(size) for _ in range(12)}) for size in (1400, 3000)]


@scene
def a_write_that_does_not_block_may_take_only_a_part(ask):
    def is_short():
        with connect() as client:
            return client.send(bytes(100_000), socket.MSG_DONTWAIT) < 100_000

    return sorted({is_short() for _ in range(12)})


@scene
def a_timer_file_follows_a_jump_of_the_wall_clock(ask):
    libc, due = ctypes.CDLL(None), struct.pack("16xqq", *divmod(time.time_ns() + 100 * 10**9, 10**9))
    absolute, cancelled = (libc.timerfd_create(time.CLOCK_REALTIME, 0) for _ in range(2))
    libc.timerfd_settime(absolute, 1, due, None)
    libc.timerfd_settime(cancelled, 3, due, None)
    ask("set_clock", node="a", deviation={"offset_ns": 60 * 10**9})
    return time_call(os.read, cancelled, 8), time_call(os.read, absolute, 8)[1]


@scene
def a_sleep_ends_when_the_wall_clock_jumps_past_its_end(ask):
    def jump():
        ask("set_clock", node="a", deviation={"offset_ns": 10**12})
        time.sleep(5)  # the end of a thread would wake the sleeper too

    threading.Timer(1, jump).start()
    due = struct.pack("qq", int(time.time()) + 100, 0)
    return time_call(ctypes.CDLL(None).clock_nanosleep, time.CLOCK_REALTIME, 1, due, None)


def ask_disk(ask, do, **details):
    return ask("ask_disk", node="a", request={"do": do, "seed": [1], **details})


@scene
def each_descriptor_learns_of_a_failed_sync(ask):
    files = [os.open("/data/twice", os.O_CREAT | os.O_RDWR) for _ in range(2)]
    ask_disk(ask, "fail-fsync")
    os.write(files[1], b"x")
    os.sync()
    os.write(files[1], b"x")
    return [time_call(os.fsync, each)[0] for each in files * 2]


@scene
def a_power_loss_keeps_only_the_synced_part_of_a_mapping(ask):
    os.ftruncate(file := os.open("/data/mapped", os.O_CREAT | os.O_RDWR), 4)
    mapping = mmap.mmap(file, 4)
    mapping[:] = b"kept"
    mapping.flush()
    mapping[:] = b"lost"
    ask_disk(ask, "lose-unsynced", written_back=False)
    return os.read(os.open("/data/mapped", os.O_RDONLY), 4).decode()


@scene
def a_power_loss_keeps_a_write_that_syncs_itself_but_none_through_a_changed_mapping(ask):
    file = os.open("/data/both", os.O_CREAT | os.O_RDWR)
    libc, text = ctypes.CDLL(None), ctypes.create_string_buffer(b"kept")
    libc.pwritev2(file, struct.pack("PN", ctypes.addressof(text), 4), 1, ctypes.c_long(0), 2)  # RWF_DSYNC
    libc.mmap.restype = ctypes.c_void_p
    address = ctypes.c_void_p(libc.mmap(None, 4, mmap.PROT_READ, mmap.MAP_SHARED, file, 0))
    libc.mprotect(address, 4, mmap.PROT_WRITE)
    ctypes.memmove(address, b"lost", 4)
    ask_disk(ask, "lose-unsynced", written_back=False)
    return os.read(os.open("/data/both", os.O_RDONLY), 4).decode()


@scene
def power_losses_and_rollbacks_keep_the_times_and_numbers_of_files(ask):
    def describe():
        found = map(os.lstat, ("/data/aged", "/data/aged/file", "/data/aged/link"))
        return [(each.st_ino, each.st_mtime_ns, each.st_ctime_ns) for each in found]

    os.mkdir("/data/aged")
    os.close(os.open("/data/aged/file", os.O_CREAT))
    os.symlink("file", "/data/aged/link")
    os.sync()
    before = describe()
    ask_disk(ask, "lose-unsynced", written_back=False)
    after_power_loss = describe()
    ask_disk(ask, "snapshot")
    time.sleep(1)
    os.utime("/data/aged/file")
    ask_disk(ask, "put-back")
    return after_power_loss == before, describe() == before


class Echo(socketserver.BaseRequestHandler):
    def handle(self):
        try:
            while content := self.request.recv(1 << 20):
                self.request.send(bytes(int(content[:-1])) if content.endswith(b"?") else content)
        except OSError:
            pass


def play():
    def ask(name, **arguments):
        with socket.create_connection(CONTROL) as controller:
            controller.sendall(json.dumps([name, arguments]).encode() + b"\n")
            return json.loads(controller.makefile().readline())

    time.sleep(1)
    for name, function in SCENES.items():
        print(json.dumps([name, function(ask)]))
        ask("partition", links=[])


def control():
    from sunder.lockstep import Command, Machine, connect, mount_machine

    supervisor = connect()

    class Relay(socketserver.StreamRequestHandler):
        def handle(self):
            name, arguments = json.loads(self.rfile.readline())
            self.wfile.write(
                json.dumps(getattr(supervisor, name)(**arguments), default=vars).encode() + b"\n"
            )

    threading.Thread(
        target=socketserver.TCPServer(CONTROL, Relay).serve_forever, args=(999,), daemon=True
    ).start()
    mounts, links = mount_machine()
    for number, name in ((2, "b"), (1, "a")):
        files = {"/scenes.py": open(__file__, "rb").read()}  # noqa: SIM115
        parts = {
            "mounts": (*mounts,),
            "links": links,
            "files": files,
            "data": "/data",
            "has_disk_faults": True,
        }
        supervisor.add_node(Machine(name=name, address=f"10.0.0.{number}", **parts))
        job, _ = supervisor.start(
            name, Command(words=(os.path.realpath(sys.executable), "-S", "/scenes.py", name))
        )
    print(supervisor.wait(job).output.decode(), end="")


if __name__ == "__main__":
    roles = {"a": play, "b": lambda: socketserver.ThreadingTCPServer(ECHO, Echo).serve_forever(999)}
    roles[sys.argv[1]]() if sys.argv[1:] else control()
