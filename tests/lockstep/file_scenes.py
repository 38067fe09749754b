"""Scenes with files. Each runs in an empty folder, and returns what it has seen.

file_scenes.py real       plays PLAIN on this kernel
file_scenes.py control    plays PLAIN and SIMULATED on a node in lockstep
"""

import ctypes
import errno
import json
import mmap
import os
import socket
import struct
import sys
import time
from pathlib import Path

LIBC = ctypes.CDLL(None)
PAGE, CONTROL = 4096, ("10.0.0.254", 9)
RWF_DSYNC, PUNCH_HOLE, ZERO_RANGE, UTIME_OMIT = 2, 3, 16, (1 << 30) - 2
UTIME, GETDENTS, UTIMES, REALTIME_COARSE = 132, 217, 235, 5


def attempt(function, *arguments):
    try:
        return function(*arguments)
    except OSError as problem:
        return errno.errorcode[problem.errno]


def copy_file_range(source, target, size, *offsets):
    """Some builds of Python lack `os.copy_file_range`."""
    first, second, *_ = *(ctypes.byref(ctypes.c_long(each)) for each in offsets), None, None
    return LIBC.copy_file_range(source, first, target, second, ctypes.c_size_t(size), 0)


def make(name, content=b"", flags=os.O_CREAT):
    os.write(file := os.open(name, flags | os.O_RDWR), content)
    return file


def allocate(file, mode, offset, size):
    assert not LIBC.fallocate(file, mode, ctypes.c_long(offset), ctypes.c_long(size))


def both_times_can_be_set_in_every_way():
    def after(function, first, *times):
        assert not function(first, b"file", (ctypes.c_long * 4)(*times), 0)
        return os.stat("file").st_atime_ns, os.stat("file").st_mtime_ns

    make("file")
    return [
        after(LIBC.syscall, UTIME, 1, 2),
        after(LIBC.syscall, UTIMES, 3, 4, 5, 6),
        after(LIBC.utimensat, os.open(".", 0), 7, 8, 0, UTIME_OMIT),
    ]


def msync_checks_its_arguments():
    return attempt(mmap.mmap(make("file", bytes(PAGE)), PAGE).flush, 1, 5)


def a_path_may_be_longer_than_path_max():
    for _ in range(25):
        os.mkdir("x" * 200)
        os.chdir("x" * 200)
    make("file", b"deep")
    os.utime("file", (1, 2))
    return os.listdir(), Path("file").read_text(), os.stat("file").st_mtime


def sendfile_copies_between_files():
    source, target = make("source", b"abcdef"), make("target")
    os.lseek(source, 3, os.SEEK_SET)
    sizes = [os.sendfile(target, source, *each) for each in ((1, 2), (None, 99), (None, 99))]
    sizes += [copy_file_range(source, target, 2, *each) for each in ((0, 1), (4,), ())]
    return sizes, Path("target").read_text()


def an_entry_keeps_its_place_while_others_come_and_go():
    def read(folder):
        """Returns the few names that fit into a small buffer."""
        size, at = LIBC.syscall(GETDENTS, folder, room := ctypes.create_string_buffer(100), 100), 0
        while at < size:
            yield room.raw[at + 19 :].partition(b"\0")[0].decode()
            at += int.from_bytes(room.raw[at + 16 : at + 18], "little")

    for number in range(20):
        os.close(make(f"stays{number}")), os.close(make(f"goes{number}"))
    before, folder, seen = os.listdir(), os.open(".", 0), []
    while names := [*read(folder)]:
        seen += names
        for name in (each for each in names if each.startswith("goes")):
            os.rename(name, name.replace("goes", "came"))
    return [each for each in seen if each.startswith(("stays", "goes"))] == before


def each_change_of_a_file_sets_its_change_time():
    def changes(function, *arguments):
        before = os.fstat(file)
        time.sleep(0.02)
        function(*arguments)
        return os.fstat(file).st_ctime_ns > before.st_ctime_ns, os.fstat(
            file
        ).st_mtime_ns > before.st_mtime_ns

    file = make("file")
    calls = [
        (os.chmod, "file", 0o600),
        (os.fchown, file, -1, -1),
        (os.link, "file", "link"),
        (os.unlink, "link"),
        (os.write, file, b""),
    ]
    return [
        changes(*each)
        for each in (*calls, (os.rename, "file", "new"), (os.write, file, b"."), (os.stat, "new"))
    ]


def no_file_is_older_than_the_coarse_clock():
    def is_newer(number):
        began_ns = time.clock_gettime_ns(REALTIME_COARSE)
        return os.fstat(make(str(number))).st_mtime_ns >= began_ns

    return all(map(is_newer, range(5))), time.clock_getres(REALTIME_COARSE) >= 0.001


def ask_disk(do, **details):
    with socket.create_connection(CONTROL, timeout=9) as controller:
        controller.sendall(json.dumps({"do": do, **details}).encode() + b"\n")
        controller.recv(1)


def lose_power(seed=1):
    folder = os.getcwd()
    ask_disk("lose-unsynced", seed=[seed])
    os.chdir(folder)


def an_owner_may_have_a_large_id():
    os.fchown(file := make("file"), 2**31, 2**32 - 2)
    return os.fstat(file)[4:6]


def no_time_comes_from_the_host():
    time.sleep(100)
    os.mkdir("new")
    others = {os.stat(each).st_mtime for each in ("/dev/null", "/usr/lib", os.eventfd(0))}
    return round(time.time() - os.stat("new").st_mtime), len(others)


def the_times_of_files_lag_until_the_next_tick_or_much_work():
    def stamp(name):
        return os.fstat(make(name)).st_mtime_ns

    rounds = [(time.sleep(0.01), time.time_ns(), stamp(f"a{n}"), stamp(f"b{n}"))[1:] for n in range(9)]
    lagging = [first for now, first, second in rounds if now - 4_000_000 <= first == second < now]
    before, _ = stamp("before"), [os.stat(".") for _ in range(100)]
    return len(lagging) > 4, stamp("after") > before


def msync_keeps_only_its_range():
    os.fsync(file := make("file", b"o" * 4 * PAGE))
    mapping = mmap.mmap(file, 3 * PAGE, offset=PAGE)
    mapping[:] = b"n" * 3 * PAGE
    mapping.flush(PAGE, PAGE)
    lose_power()
    return Path("file").read_text()[::PAGE]


def a_write_that_syncs_itself_keeps_only_its_pages():
    os.fsync(file := make("file", b"o" * 3 * PAGE))
    os.pwrite(file, b"n" * 3 * PAGE, 0)
    text = ctypes.create_string_buffer(b"x")
    LIBC.pwritev2(file, struct.pack("PN", ctypes.addressof(text), 1), 1, ctypes.c_long(PAGE + 1), RWF_DSYNC)
    lose_power()
    return Path("file").read_text()[::PAGE]


def a_new_name_syncs_no_content():
    folder = os.open(".", 0)
    os.fsync(make("renamed", b"old"))
    make("next", b"new")
    os.rename("next", "renamed")
    os.link(f"/proc/self/fd/{make('.', b'new', os.O_TMPFILE)}", "linked", dst_dir_fd=folder)
    os.fsync(folder)
    lose_power()
    return Path("renamed").read_text(), Path("linked").read_text()


def sendfile_needs_a_sync():
    source, target = make("source", b"keptlost"), make("target")
    os.sendfile(target, source, 0, 4)
    os.fsync(target)
    os.sendfile(target, source, 4, 2), copy_file_range(source, target, 2, 6)
    lose_power()
    return Path("target").read_text()


def holes_need_a_sync():
    allocate(file := make("file", b"abc"), ZERO_RANGE, 2, 2)
    os.fsync(file)
    allocate(file, PUNCH_HOLE, 0, 1)
    before = Path("file").read_text()
    lose_power()
    return before, Path("file").read_text()


def synced_links_and_attributes_survive():
    os.symlink("target", "link")
    for name in ("user.b", "user.a", "user.c"):
        os.setxattr(".", name, b"1")
    os.removexattr(".", "user.c")
    os.fsync(os.open(".", 0))
    lose_power()
    lose_power()
    return os.readlink("link"), os.listxattr("."), os.getxattr(".", "user.a").decode()


def a_file_can_be_created_through_a_link():
    os.symlink("target", "link")
    os.fsync(make("link", b"kept"))
    lose_power()
    return attempt(Path("target").read_text)


def only_fsync_keeps_the_name_of_a_recycled_file():
    def keeps_name(sync, seed):
        os.fsync(file := make("old", b"old"))
        os.rename("old", "new")
        os.pwrite(file, b"new", 0)
        sync(file)
        lose_power(seed)
        return not Path("old").exists()

    return [all(keeps_name(sync, seed) for seed in range(4)) for sync in (os.fsync, os.fdatasync)]


PLAIN = (
    both_times_can_be_set_in_every_way,
    msync_checks_its_arguments,
    a_path_may_be_longer_than_path_max,
    sendfile_copies_between_files,
    an_entry_keeps_its_place_while_others_come_and_go,
    each_change_of_a_file_sets_its_change_time,
    no_file_is_older_than_the_coarse_clock,
)
SIMULATED = (
    an_owner_may_have_a_large_id,
    no_time_comes_from_the_host,
    the_times_of_files_lag_until_the_next_tick_or_much_work,
    msync_keeps_only_its_range,
    a_write_that_syncs_itself_keeps_only_its_pages,
    a_new_name_syncs_no_content,
    sendfile_needs_a_sync,
    holes_need_a_sync,
    synced_links_and_attributes_survive,
    a_file_can_be_created_through_a_link,
    only_fsync_keeps_the_name_of_a_recycled_file,
)


def play(*scenes):
    top, seen = Path.cwd(), {}
    for scene in scenes:
        (top / scene.__name__).mkdir()
        os.chdir(top / scene.__name__)
        seen[scene.__name__] = scene()
    print(json.dumps(seen))


def control():
    import threading

    from sunder.lockstep import Command, Machine, connect, mount_machine
    from sunder.machine.disk.requests import DiskRequest

    def relay():
        while True:
            with listener.accept()[0] as node, node.makefile() as lines:
                supervisor.ask_disk("a", DiskRequest(**json.loads(lines.readline())))

    supervisor, listener, (mounts, links) = connect(), socket.create_server(CONTROL), mount_machine()
    threading.Thread(target=relay, daemon=True).start()
    parts = {"mounts": (*mounts,), "links": links, "files": {"/scenes.py": Path(__file__).read_bytes()}}
    supervisor.add_node(Machine(name="a", address="10.0.0.1", data="/data", has_disk_faults=True, **parts))
    words = (os.path.realpath(sys.executable), "-S", "/scenes.py", "node")
    job, _ = supervisor.start("a", Command(words=words, folder="/data"))
    print(supervisor.wait(job).output.decode(), end="")


if __name__ == "__main__":
    {"real": lambda: play(*PLAIN), "node": lambda: play(*PLAIN, *SIMULATED), "control": control}[
        sys.argv[1]
    ]()
