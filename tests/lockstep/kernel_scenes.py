"""Small programs that use one feature of Linux each. Run as a program, this prints what each of them has seen.

The real kernel and lockstep must give the same output. So a scene returns only what does not depend on the machine.
"""

import array
import ctypes
import errno
import fcntl
import json
import mmap
import multiprocessing
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

LIBC = ctypes.CDLL(None, use_errno=True)
SCENES = {}
SHORT_S = 0.02


def scene(function):
    SCENES[function.__name__] = function
    return function


def attempt(function, *arguments):
    """Returns the result of a call, or the name of its error."""
    try:
        return function(*arguments)
    except OSError as problem:
        return errno.errorcode.get(problem.errno, type(problem).__name__)


def lasts(seconds, function, *arguments):
    """Returns the result of a call, and whether it has taken at least this long."""
    began = time.monotonic()
    return attempt(function, *arguments), time.monotonic() - began >= seconds


def later(function, *arguments):
    thread = threading.Timer(SHORT_S, function, arguments)
    thread.start()
    return thread


def connect():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = socket.create_connection(listener.getsockname())
        return client, listener.accept()[0]


def await_hang_up(end):
    poller = select.poll()
    poller.register(end, 0)
    poller.poll(5000)


def find_free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()


# Time


@scene
def sleeps_and_waits_last_as_long_as_asked():
    reader, _ = os.pipe()
    poller, epoll = select.poll(), select.epoll()
    poller.register(reader)
    epoll.register(reader, select.EPOLLIN)
    lock = threading.Lock()
    lock.acquire()
    calls = [
        (time.sleep, SHORT_S),
        (poller.poll, SHORT_S * 1000),
        (epoll.poll, SHORT_S),
        (lock.acquire, True, SHORT_S),
    ]
    return [lasts(SHORT_S, *each) for each in (*calls, (select.select, [reader], [], [], SHORT_S))]


@scene
def a_loop_that_reads_the_clock_ends():
    end = time.monotonic() + SHORT_S
    while time.monotonic() < end:
        pass
    return abs(time.time() - LIBC.time(None)) < 2


@scene
def a_timer_file_counts_its_expirations():
    timer = LIBC.timerfd_create(time.CLOCK_MONOTONIC, os.O_NONBLOCK)
    before = attempt(os.read, timer, 8)
    LIBC.timerfd_settime(timer, 0, struct.pack("4q", 0, 5_000_000, 0, 5_000_000), None)
    time.sleep(SHORT_S)
    is_ready = select.select([timer], [], [], 1)[0] == [timer]
    return before, is_ready, struct.unpack("q", os.read(timer, 8))[0] >= 3, attempt(os.read, timer, 4)


@scene
def a_sleep_takes_no_cpu_time():
    clocks = (
        time.CLOCK_PROCESS_CPUTIME_ID,
        time.CLOCK_THREAD_CPUTIME_ID,
        time.pthread_getcpuclockid(threading.get_ident()),
    )
    before = [*map(time.clock_gettime, clocks)]
    time.sleep(0.3)
    return [0 < time.clock_gettime(each) - then < 0.25 for each, then in zip(clocks, before, strict=True)]


@scene
def a_posix_timer_sends_one_signal_and_counts_the_others():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
    timer = ctypes.c_void_p()
    LIBC.timer_create(time.CLOCK_MONOTONIC, struct.pack("qi52x", 7, signal.SIGRTMIN), ctypes.byref(timer))
    LIBC.timer_settime(timer, 0, struct.pack("4q", 0, 3_000_000, 0, 3_000_000), None)
    time.sleep(SHORT_S)
    info = signal.sigtimedwait([signal.SIGRTMIN], 5)
    return (
        info.si_code,
        info.si_status,
        LIBC.timer_getoverrun(timer) > 1,
        [LIBC.timer_delete(timer) for _ in range(2)],
    )


# Signals and processes


@scene
def a_parent_waits_until_its_child_stops_and_continues():
    child = subprocess.Popen(["sh", "-c", "kill -STOP $$; exec cat"], stdin=subprocess.PIPE)
    stopped = os.waitpid(child.pid, os.WUNTRACED)[1], os.waitpid(child.pid, os.WUNTRACED | os.WNOHANG)
    os.kill(child.pid, signal.SIGCONT)
    return stopped, os.waitid(os.P_PID, child.pid, os.WCONTINUED).si_code


@scene
def one_side_of_a_deadlock_of_file_locks_is_told():
    context, (reader, writer) = multiprocessing.get_context("fork"), os.pipe()
    with tempfile.TemporaryFile() as file:
        both_hold_one = context.Barrier(2)

        def lock_both(first):
            fcntl.lockf(file, fcntl.LOCK_EX, 1, first)
            both_hold_one.wait()
            os.write(writer, f"{attempt(fcntl.lockf, file, fcntl.LOCK_EX, 1, 1 - first)} ".encode())

        children = [context.Process(target=lock_both, args=[each]) for each in range(2)]
        for step in ("start", "join"):
            for each in children:
                getattr(each, step)()
    return sorted(os.read(reader, 99).decode().split())


@scene
def the_ends_of_a_named_pipe_wait_for_each_other():
    with tempfile.TemporaryDirectory() as folder:
        os.mkfifo(path := Path(folder, "pipe"))
        found = [attempt(os.open, path, os.O_WRONLY | os.O_NONBLOCK)]
        later(path.write_text, "the reader was first")
        found.append(path.read_text())
        reader = later(lambda: found.append(path.read_text()))
        path.write_text("the writer was first")
        reader.join()
        return found


@scene
def a_process_remembers_its_niceness_and_its_cores():
    os.setpriority(os.PRIO_PROCESS, 0, 19)
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    return os.nice(0), len(os.sched_getaffinity(0)), attempt(os.sched_setaffinity, 0, [])


@scene
def proc_agrees_with_stat_and_has_the_usual_files():
    ends = {"socket": socket.socket().detach(), "pipe": os.pipe()[0]}
    links = [
        os.readlink(f"/proc/self/fd/{fd}") == f"{kind}:[{os.fstat(fd).st_ino}]" for kind, fd in ends.items()
    ]
    names = ("self/auxv", "self/smaps", "net/dev", "net/route", "diskstats", "vmstat")
    return links, [Path("/proc", each).read_bytes() is not None for each in names]


@scene
def a_handler_interrupts_a_sleep_and_the_rest_is_returned():
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, SHORT_S)
    rest = ctypes.create_string_buffer(16)
    result = LIBC.nanosleep(struct.pack("qq", 100, 0), rest)
    return result, errno.errorcode[ctypes.get_errno()], 50 < struct.unpack("qq", rest.raw)[0] < 100


@scene
def a_read_is_repeated_after_a_handler_only_if_that_is_asked_for():
    found = []
    for interrupts in (True, False):
        reader, writer = os.pipe()
        signal.signal(signal.SIGALRM, lambda *_: None)
        signal.siginterrupt(signal.SIGALRM, interrupts)
        signal.setitimer(signal.ITIMER_REAL, SHORT_S / 4, SHORT_S / 4)
        if not interrupts:
            later(os.write, writer, b"x")
        found.append(LIBC.read(reader, ctypes.create_string_buffer(1), 1))
        signal.setitimer(signal.ITIMER_REAL, 0)
    return found


@scene
def a_blocked_signal_arrives_through_a_file_or_a_wait():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    file = LIBC.signalfd(-1, struct.pack("q120x", 1 << signal.SIGUSR1 - 1), os.O_NONBLOCK)
    empty = attempt(os.read, file, 128), lasts(SHORT_S, signal.sigtimedwait, [signal.SIGUSR1], SHORT_S)
    later(os.kill, os.getpid(), signal.SIGUSR1)
    select.select([file], [], [], 5)
    number, _, _, sender = struct.unpack_from("IiiI", os.read(file, 128))
    later(os.kill, os.getpid(), signal.SIGUSR1)
    return (
        empty,
        number,
        sender == os.getpid(),
        signal.sigtimedwait([signal.SIGUSR1], 5).si_signo,
        attempt(os.read, file, 128),
    )


@scene
def a_parent_learns_how_its_child_has_ended():
    found = [
        subprocess.run(["sh", "-c", each], check=False).returncode
        for each in ("exit 3", "kill -9 $$", "kill $$")
    ]
    for number in (signal.SIGTERM, signal.SIGKILL):
        child = subprocess.Popen(["sleep", "100"])
        later(child.send_signal, number)
        found.append(child.wait())
    return found


@scene
def a_stopped_process_continues_only_when_it_is_told_to():
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    child.send_signal(signal.SIGSTOP)
    child.stdin.write(b"x")
    is_silent = not select.select([child.stdout], [], [], SHORT_S)[0]
    child.send_signal(signal.SIGCONT)
    return is_silent, child.communicate()[0].decode()


@scene
def a_thread_other_than_the_first_can_start_a_program():
    code = "import os, threading, time; threading.Thread(target=os.execvp, args=('echo', ['echo', 'new'])).start(); time.sleep(99)"
    return subprocess.check_output([sys.executable, "-S", "-c", code], text=True)


@scene
def a_pipeline_ends_when_its_reader_does():
    return subprocess.check_output(
        ["bash", "-c", "yes | head -c 300000 | wc -c; echo ${PIPESTATUS[@]}"], text=True
    )


@scene
def locks_in_files_and_in_shared_memory_exclude_other_processes():
    context = multiprocessing.get_context("fork")
    with tempfile.NamedTemporaryFile() as file:
        has_locked, order = context.Semaphore(0), mmap.mmap(-1, 2)

        def hold():
            fcntl.flock(own := os.open(file.name, os.O_RDWR), fcntl.LOCK_EX)
            has_locked.release()
            time.sleep(SHORT_S)
            order[0] = 1
            os.close(own)

        (child := context.Process(target=hold)).start()
        has_locked.acquire()
        fcntl.flock(file, fcntl.LOCK_EX)
        child.join()
        return order[0]


@scene
def descriptors_pass_through_unix_sockets():
    (one, other), (reader, writer) = socket.socketpair(), os.pipe()
    one.sendmsg([b"x"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [writer]))])
    os.close(writer)
    [received] = socket.recv_fds(other, 1, 1)[1]
    os.write(received, b"through")
    os.close(received)
    return os.read(reader, 99).decode(), os.read(reader, 99).decode()


@scene
def the_first_thread_takes_a_signal_that_another_sends_to_the_process():
    signal.signal(signal.SIGUSR1, lambda *_: None)
    later(os.kill, os.getpid(), signal.SIGUSR1)
    return LIBC.nanosleep(struct.pack("qq", 5, 0), None)


# TCP and UDP


@scene
def an_old_connection_holds_its_port_unless_both_listeners_reuse_it():
    def restart(old_reuses, new_reuses):
        with socket.socket() as old, socket.socket() as new:
            old.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, old_reuses)
            new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, new_reuses)
            old.bind(("127.0.0.1", 0))
            old.listen()
            with socket.create_connection(place := old.getsockname()) as client:
                old.accept()[0].close()
                client.recv(1)
            old.close()
            time.sleep(SHORT_S)
            return attempt(new.bind, place)

    return [restart(old, new) for old in range(2) for new in range(2)]


@scene
def a_write_that_crosses_the_close_of_its_peer_gets_a_reset():
    found = set()
    for _ in range(10):
        client, server = connect()
        server.close()
        client.send(b"x")
        await_hang_up(client)
        found.add(isinstance(attempt(client.send, b"x"), str))
    return [*found]


@scene
def a_listener_of_ipv6_takes_ipv4_unless_it_refuses_to():
    with socket.create_server(("::", 0), family=socket.AF_INET6, dualstack_ipv6=True) as both:
        socket.create_connection(("127.0.0.1", both.getsockname()[1])).detach()
        found = both.getsockname()[0], both.accept()[1][0]
    with socket.create_server(("::", find_free_port()[1]), family=socket.AF_INET6) as only:
        place = "127.0.0.1", only.getsockname()[1]
        return found, attempt(socket.socket().connect, place), attempt(socket.socket().bind, place)


@scene
def a_datagram_comes_with_its_target_if_that_is_asked_for():
    own, packet_info = socket.socket(type=socket.SOCK_DGRAM), 8
    own.setsockopt(socket.IPPROTO_IP, packet_info, 1)
    own.bind(("127.0.0.1", 0))
    own.sendto(b"x", own.getsockname())
    return str(own.recvmsg(1, 64)[:3])


@scene
def a_refused_socket_can_try_again():
    place, client = find_free_port(), socket.socket()
    first = attempt(client.connect, place)
    with socket.create_server(place) as listener:
        client.connect(place)
        client.send(b"x")
        return first, listener.accept()[0].recv(1).decode(), os.get_inheritable(client.fileno())


@scene
def a_socket_that_reads_no_more_can_still_answer():
    client, server = connect()
    server.shutdown(socket.SHUT_RD)
    client.send(b"ignored")
    time.sleep(SHORT_S)
    server.send(b"answer")
    return client.recv(9).decode()


@scene
def both_ends_agree_on_their_addresses():
    client, server = connect()
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    copy = socket.socket(fileno=os.dup(client.fileno()))
    return (
        client.getsockname() == server.getpeername(),
        client.getpeername() == server.getsockname(),
        (copy.family, copy.type, copy.proto, copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)),
        attempt(socket.socket().getpeername),
    )


@scene
def a_port_is_free_again_when_its_listener_closes():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        place = listener.getsockname()
        taken = [
            attempt(socket.socket().bind, each) for each in (place, ("0.0.0.0", place[1]), ("192.0.2.1", 0))
        ]
    return taken, attempt(socket.socket().connect, place), attempt(socket.socket().bind, place)


@scene
def a_refusal_reaches_a_socket_that_does_not_block():
    (client := socket.socket()).setblocking(False)
    began = errno.errorcode[client.connect_ex(find_free_port())]
    (poller := select.poll()).register(client, select.POLLOUT)
    [(_, events)] = poller.poll(5000)
    errors = [client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) for _ in range(2)]
    return began, bool(events & select.POLLERR), bool(events & select.POLLHUP), errors


@scene
def a_large_write_blocks_until_all_is_read():
    (client, server), content = connect(), bytes(range(256)) * 40_000
    received = []
    reader = later(lambda: received.append(server.recv(len(content), socket.MSG_WAITALL)))
    sent = client.send(content)
    reader.join()
    return sent, received == [content]


@scene
def a_sender_that_does_not_block_is_told_when_the_buffers_are_full():
    client, server = connect()
    client.setblocking(False)
    sent = 0
    while isinstance(done := attempt(client.send, bytes(1 << 16)), int):
        sent += done
    client.close()
    return done, sum(map(len, iter(lambda: server.recv(1 << 20), b""))) == sent


@scene
def one_direction_can_close_before_the_other():
    client, server = connect()
    client.sendall(b"question")
    client.shutdown(socket.SHUT_WR)
    asked = server.makefile().read()
    server.sendall(b"answer")
    server.close()
    return asked, client.makefile().read()


@scene
def a_write_to_a_closed_peer_succeeds_once():
    client, server = connect()
    server.close()
    found = [client.recv(1).decode(), attempt(client.send, b"x")]
    await_hang_up(client)
    return *found, attempt(client.send, b"x"), client.recv(1).decode()


@scene
def closing_resets_a_connection_with_unread_bytes_or_without_lingering():
    found = []
    for lingers in (True, False):
        client, server = connect()
        if lingers:
            client.send(b"unread")
            select.select([server], [], [], 5)
        else:
            server.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        server.close()
        found += [attempt(client.recv, 1), attempt(client.send, b"x")]
    return found


@scene
def a_receive_can_time_out_and_peek():
    client, server = connect()
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 20_000))
    waited = lasts(SHORT_S / 2, server.recv, 1)
    client.send(b"ab")
    select.select([server], [], [], 5)
    return waited, server.recv(1, socket.MSG_PEEK).decode(), [str(each) for each in server.recvfrom(2)]


@scene
def datagrams_keep_their_borders_and_their_sender():
    receiver, sender = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
    receiver.bind(("127.0.0.1", 0))
    sender.connect(receiver.getsockname())
    sender.send(b"first")
    first, origin = receiver.recvfrom(99)
    sender.send(b"second")
    second, _, flags, _ = receiver.recvmsg(3)
    receiver.close()
    sender.send(b"third")
    return first.decode(), origin == sender.getsockname(), second.decode(), flags, attempt(sender.recv, 1)


# Files


@scene
def a_listing_continues_where_it_was():
    LIBC.opendir.restype = LIBC.readdir.restype = LIBC.telldir.restype = ctypes.c_void_p
    folder = ctypes.c_void_p(LIBC.opendir(b"/usr/share"))
    LIBC.readdir(folder)
    LIBC.seekdir(folder, ctypes.c_void_p(LIBC.telldir(folder)))
    return len([*iter(lambda: LIBC.readdir(folder), None)]) - len(os.listdir("/usr/share"))


@scene
def open_descriptors_can_be_listed_again_and_again():
    return len({frozenset(os.listdir("/proc/self/fd")) for _ in range(130)})


@scene
def a_file_of_proc_can_be_examined_before_it_is_opened():
    status, rights = os.stat("/proc/meminfo"), (os.F_OK, os.R_OK, os.X_OK)
    return status.st_mode, status.st_size, [os.access("/proc/meminfo", each) for each in rights]


@scene
def a_new_session_has_no_terminal():
    os.setsid()
    return attempt(os.open, "/dev/tty", os.O_WRONLY)


@scene
def a_device_without_events_can_be_waited_for():
    return lasts(SHORT_S, select.select, [], [], [os.open(os.devnull, os.O_RDONLY)], SHORT_S)


@scene
def a_folder_can_be_emptied_while_it_is_listed():
    with tempfile.TemporaryDirectory() as folder:
        for number in range(1500):
            os.close(os.open(f"{folder}/a-file-with-a-long-name-{number}", os.O_CREAT))
        agrees = all(each.inode() == each.stat().st_ino for each in os.scandir(folder))
        return agrees, len([os.unlink(each) for each in os.scandir(folder)]), os.listdir(folder)


@scene
def files_have_sizes_times_and_links():
    with tempfile.TemporaryDirectory() as folder:
        file = os.open(path := f"{folder}/one", os.O_CREAT | os.O_RDWR)
        os.posix_fallocate(file, 0, 1000)
        made = os.fstat(file)
        time.sleep(SHORT_S)
        os.pwrite(file, b"x", 2000)
        os.fsync(file)
        os.link(path, f"{folder}/two")
        written = os.stat(f"{folder}/two")
        os.utime(path, (5, 7))
        is_recent = made.st_mtime < written.st_mtime and abs(written.st_mtime - time.time()) < 60
        return (
            made.st_size,
            written.st_size,
            written.st_nlink,
            os.path.samestat(made, written),
            is_recent,
            os.stat(path).st_mtime,
        )


@scene
def a_peek_can_wait_for_all_bytes():
    client, server = connect()
    client.send(b"ab")
    later(client.send, b"cd")
    enough = server.recv(4, socket.MSG_PEEK | socket.MSG_WAITALL)
    server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 1000))
    return enough.decode(), server.recv(9, socket.MSG_PEEK | socket.MSG_WAITALL).decode()


def play(name):
    """Runs a scene in a process of its own, so that its handlers and descriptors affect no other."""
    if not (child := os.fork()):
        try:
            print(json.dumps([name, SCENES[name]()]), flush=True)
        except BaseException as problem:
            print(json.dumps([name, f"raised {problem!r}"]), flush=True)
        os._exit(0)
    os.waitpid(child, 0)


if __name__ == "__main__":
    for each in sys.argv[1:] or SCENES:
        play(each)
