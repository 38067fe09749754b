"""Random histories of runs in windows, and the comparison of their two verdicts: in windows, and at once.

A small database answers the operations. Sometimes it loses a write, answers from an old state, or invents a value. Auditors
come on time, early, late, twice or never, and some clients use a window long after it has retired.
"""

from collections import defaultdict
from pathlib import Path
from random import Random
from typing import Any

from sunder.checkers import running
from sunder.harness.judging.windows import judge_windows
from sunder.history.journal import Journal, read_journal
from sunder.history.op import AUDITED, AUDITOR, Header, Op, Process
from sunder.history.recorder import Recorder

KINDS: tuple[tuple[str, dict[str, Any]], ...] = (
    ("register", {"linearizability": True}),
    ("register", {"linearizability": {"consistency": "regular"}}),
    ("cas-register", {"linearizability": True}),
    ("register", {"lost_writes": "register"}),
    ("set", {"set_full": True}),
    ("set", {"set_full": {"consistency": "eventual"}}),
    ("counter", {"counter": True}),
    ("counter", {"counter": {"consistency": "eventual", "reads": "final"}}),
    ("append", {"transactions": {"level": "strict-serializable"}}),
)
"""Workloads with their guarantees."""

READS = {"set": "read", "counter": "read", "append": "txn"}


class Run:
    """Writes one history."""

    def __init__(self, seed: int, path: Path) -> None:
        self.random = random = Random(seed)
        self.workload, self.guarantees = random.choice(KINDS)
        header = Header(
            world="docker", system="small", workload=self.workload, guarantees=self.guarantees, windows=True
        )
        self.journal = Journal(path, header)
        self.now_ns = self.count = 0
        self.recorder = Recorder(self.journal, self.tick)
        self.wrong, self.silent = random.choice([0, 0, 0.01, 0.04]), random.choice([0, 0.05, 0.2])
        self.states: defaultdict[str, list[Any]] = defaultdict(lambda: [()])
        """All states of each key, as tuples of what was written."""
        self.processes = [0, 1, 2]
        self.running: dict[int, tuple[Op, Op | None]] = {}
        self.is_down = False

    def tick(self) -> int:
        self.now_ns += self.random.choice([1_000, 1_000, 100_000_000])  # so the file has many blocks
        return self.now_ns

    def write(self) -> None:
        random, recorder = self.random, self.recorder
        recorder.begin("safety")
        keys: list[list[str]] = []
        for window in range(random.choice([1, 2, 4, 12])):
            keys.append([f"k{i}-w{window}" for i in range(random.randint(1, 2))])
            self.is_down = random.random() < 0.15
            for _ in range(random.randint(3, 30)):
                self.step(random.choice(keys) if random.random() < 0.03 else keys[-1])
            while self.running and random.random() < 0.9:
                self.step([])
            for audited in [window] * (random.random() < 0.9) + [random.randint(0, window)] * random.randint(
                0, 1
            ):
                for key in keys[audited]:
                    self.read(f"{AUDITOR}{self.count}", key, {})
                recorder.observe(AUDITED, audited)
            if random.random() < 3 * self.wrong:  # old data gets lost
                self.states[random.choice(random.choice(keys))].append(())
        self.is_down = False
        while self.running:
            self.step([])
        recorder.begin("heal")
        recorder.begin("final")
        for key in (key for own in keys for key in own):
            if "linearizability" not in self.guarantees or random.random() < 0.5:
                self.read("reader", key, {"final": True})
        self.journal.close()

    def step(self, keys: list[str]) -> None:
        """Lets a client begin an operation, lets the operation take effect, or ends it."""
        thread = self.random.randrange(len(self.processes))
        if thread not in self.running:
            if keys:
                self.running[thread] = self.recorder.invoke(self.choose(self.processes[thread], keys)), None
            return
        op, done = self.running.pop(thread)
        if done is None and self.random.random() >= self.silent / 2:
            self.running[thread] = op, self.perform(op)
        elif done is not None and self.random.random() >= self.silent / 2:
            self.recorder.complete(done)
        else:
            self.recorder.complete(op.complete_as("info", op.value))
            self.processes[thread] += len(self.processes)

    def choose(self, process: int, keys: list[str]) -> Op:
        self.count += 1
        key, random = self.random.choice(keys), self.random
        if self.workload == "append":
            steps = [("append", key, self.count), ("r", random.choice(keys), None)]
            return Op(process, "invoke", "txn", None, random.sample(steps, random.randint(1, 2)))
        if random.random() < 0.4:
            return Op(process, "invoke", READS.get(self.workload, "get"), key)
        if self.workload == "cas-register" and self.states[key][-1] and random.random() < 0.5:
            return Op(process, "invoke", "cas", key, [self.states[key][-1][-1], self.count])
        return Op(process, "invoke", "add" if self.workload in READS else "put", key, self.count)

    def read(self, process: Process, key: str, meta: dict[str, Any]) -> None:
        self.count += 1
        f = READS.get(self.workload, "get")
        op = Op(process, "invoke", f, *((None, [("r", key, None)]) if f == "txn" else (key, None)), meta=meta)
        self.recorder.complete(self.perform(self.recorder.invoke(op)))

    def perform(self, op: Op) -> Op:
        if self.is_down or (op.f == "cas" and self.states[op.key][-1][-1:] != (op.value[0],)):
            return op.complete_as("fail", op.value, error="refused")
        if op.f == "txn":
            steps = [
                (f, key, [*self.read_state(key)] if f == "r" else self.add(key, value))
                for f, key, value in op.value
            ]
            return op.complete_as("ok", steps)
        if op.value is not None:
            self.add(op.key, op.value[1] if op.f == "cas" else op.value)
            return op.complete_as("ok", op.value)
        state = self.read_state(op.key)
        return op.complete_as(
            "ok", {"set": [*state], "counter": sum(state)}.get(self.workload, [*state[-1:]])
        )

    def add(self, key: str, value: int) -> int:
        if self.random.random() >= self.wrong:
            self.states[key].append((*self.states[key][-1], value))
        return value

    def read_state(self, key: str) -> tuple[int, ...]:
        if self.random.random() < self.wrong / 10:
            return (*self.states[key][-1], 10**6)
        return (
            self.random.choice(self.states[key])
            if self.random.random() < 2 * self.wrong
            else self.states[key][-1]
        )


def compare(seed: int, folder: Path) -> tuple[str, str, str]:
    """Returns the checker of a random history, its verdict in windows, and its verdict on the whole history."""
    path = folder / f"{seed}.jsonl.gz"
    run = Run(seed, path)
    run.write()
    [checker] = run.guarantees
    [in_windows] = (each for each in judge_windows(path).decision.checks if each.checker == checker)
    [at_once] = running.check_all(read_journal(path), [checker], witnesses=False)
    return checker, in_windows.valid, at_once.valid
