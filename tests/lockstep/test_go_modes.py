"""A program in Go needs fewer steps on a lean or serial machine, and sees the same except for its cores."""

import gzip
import subprocess
from pathlib import Path

import pytest

from sunder.lockstep import TRACE, Command, GoMode, Machine, Start, mount_machine, supervise

PROGRAM = """
package main

import ("io"; "net"; "runtime"; "sync/atomic"; "syscall"; "time")

func main() {
	listener, _ := net.Listen("tcp4", "127.0.0.1:80")
	near, _ := net.Dial("tcp4", "127.0.0.1:80")
	far, _ := listener.Accept()
	go io.Copy(struct{ io.Writer }{far}, struct{ io.Reader }{far})
	echo, inOrder := make([]byte, 5001), true
	for i := 0; i < 50; i++ {
		near.Write(make([]byte, 5000)) // this is too long for the shortcut
		near.Write([]byte{1})
		io.ReadFull(near, echo)
		inOrder = inOrder && echo[5000] == 1
	}
	far.(*net.TCPConn).SetLinger(0)
	far.Close()
	_, reset := near.Read(echo)

	near, _ = net.Dial("tcp4", "127.0.0.1:80")
	near.(*net.TCPConn).CloseWrite()
	_, closed := near.Write([]byte{1})

	pipe, began := make([]int, 2), time.Now()
	syscall.Pipe(pipe)
	go syscall.Write(pipe[1], []byte{1})
	syscall.Read(pipe[0], echo) // with one core, only the monitor can let the writer run
	isPrompt := time.Since(began) < 5*time.Millisecond

	var isDone atomic.Bool
	go isDone.Store(true)
	for !isDone.Load() { // and only the monitor can preempt this loop
		syscall.Write(pipe[1], nil)
	}
	isPrompt = isPrompt && time.Since(began) < 50*time.Millisecond
	println(runtime.NumCPU(), inOrder, isPrompt, reset.(*net.OpError).Err.Error(), closed.(*net.OpError).Err.Error())
}
"""

POLLING = """
package main

import "time"

func main() {
	done, never := make(chan bool, 1), make(chan bool)
	time.AfterFunc(time.Millisecond, func() { done <- true })
	for {
		select { // each turn tries the channels in a random order
		case <-done:
			return
		case <-never:
		default:
		}
	}
}
"""


def build(tmp_path: Path, source: str) -> Path:
    (place := tmp_path / "program").mkdir()
    (place / "main.go").write_text(source)
    subprocess.run(["env", "CGO_ENABLED=0", "go", "build", "main.go"], cwd=place, check=True)
    return place


@pytest.mark.nightly
def test_a_loop_around_select_lets_other_threads_run(tmp_path: Path) -> None:
    mounts, links = mount_machine([place := build(tmp_path, POLLING)])
    machine = Machine(name="n1", address="10.0.0.1", mounts=(*mounts,), links=links)
    (folder := tmp_path / "run").mkdir()
    end = supervise(Start(seed=1, machine=machine, command=Command(words=(f"{place}/main",))), folder, print)
    assert (end.refusal, end.status) == ("", 0)


@pytest.mark.nightly
def test_each_mode_needs_fewer_steps_and_gives_the_same_answers(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    mounts, links = mount_machine([place := build(tmp_path, PROGRAM)])

    def count_steps(mode: GoMode, cores: int) -> int:
        (folder := tmp_path / mode).mkdir()
        machine = Machine(name="n1", address="10.0.0.1", mounts=(*mounts,), links=links, go_mode=mode)
        supervise(Start(seed=1, machine=machine, command=Command(words=(f"{place}/main",))), folder, print)
        seen = "true true read: connection reset by peer write: broken pipe"
        assert capfd.readouterr().err == f"{cores} {seen}\n"
        trace = gzip.decompress((folder / TRACE).read_bytes())
        return trace.count(b" thread ") - trace.count(b": write")  # most writes are those of the loop

    assert count_steps("full", cores=2) > 1.5 * max(
        count_steps("lean", cores=2), count_steps("serial", cores=1)
    )
