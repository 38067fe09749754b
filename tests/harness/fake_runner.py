"""A fake runner that needs no world. The seed decides what happens, so that tests can provoke every outcome."""

import os
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from failures import make_anomaly

from sunder.checkers.obligations import Decision, decide
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import Valid, Verdict, mark_met
from sunder.harness.config.settings import Settings
from sunder.harness.judging.result import Recorded, Result, build_result
from sunder.history.blocks import compress
from sunder.history.history import History
from sunder.history.journal import MemoryJournal, read_journal
from sunder.history.op import Header, Op
from sunder.nemeses.schedule import Schedule
from sunder.workloads import WORKLOADS

INVALID, UNKNOWN, BROKEN, INTERRUPTED = 7, 8, 9, 15

ADDRESSES = {"n1": "http://172.30.0.2:8000"}
"""The addresses of the nodes that `--set leave_running=true` keeps."""


def run(
    settings: Settings,
    schedule: Schedule | None = None,
    *,
    folder: Path | None = None,
    progress: Callable[[Any], None] | None = None,
    keeps_evidence: bool = False,
) -> Result:
    if schedule is not None:
        settings = msgspec.structs.replace(settings, seed=schedule.seed)
    assert settings.seed is not None
    kind = settings.seed % 100
    if kind == BROKEN:
        raise RuntimeError("the harness tripped")
    content = journal(settings)
    if folder is not None:
        (folder / "history.jsonl.gz").write_bytes(compress(content))
    if kind == INTERRUPTED:
        os.kill(os.getpid(), signal.SIGINT)
        time.sleep(10)
    history = read_journal(content)
    environment = {"mechanisms": {}, **({"addresses": ADDRESSES} if settings.leave_running else {})}
    return build_result(
        judge(history),
        history,
        recorded=Recorded(journal=content, logs={"n1": "started\n"}, environment=environment),
        seconds=0.25,
    )


def journal(settings: Settings) -> bytes:
    header = Header(
        name=settings.title,
        workload=settings.workload,
        seed=settings.seed or 0,
        families=settings.nemesis,
        guarantees={"lost_writes": "causal"},
        config={"concurrency": settings.concurrency},
    )
    sink = MemoryJournal(header)
    asked = WORKLOADS[settings.workload].final_f
    write = "put" if asked == "get" else "add"
    for index, event in enumerate(
        (
            Op(0, "invoke", write, "x", 1, meta={"context": [], "id": 1}),
            Op(0, "ok", write, "x"),
            Op(1, "invoke", asked, "x"),
            Op(1, "ok", asked, "x", []),
        )
    ):
        sink.append(msgspec.structs.replace(event, index=index, time=index * 1_000_000))
    return sink.bytes()


def judge(history: History, names: list[str] | None = None, **_: Any) -> Decision:
    kind = history.header.seed % 100
    valid = {INVALID: Valid.INVALID, UNKNOWN: Valid.UNKNOWN}.get(kind, Valid.VALID)
    lost = Verdict(
        checker="lost_writes",
        valid=valid,
        proofs=(mark_met("lost_writes", "none is lost", Scope(1, "writes")),),
        reason="" if valid is Valid.VALID else f"1 acknowledged write is {valid}",
        anomalies=(
            (
                make_anomaly(
                    "lost_writes",
                    kind="lost",
                    key="x",
                    message="write 1 of x was acknowledged and is not read",
                    witness=(0, 2),
                    why=("acknowledged", "misses it"),
                ),
            )
            if valid is Valid.INVALID
            else ()
        ),
    )
    measured = Verdict(checker="availability", valid=Valid.INVALID, judged=False, reason="only measured")
    verdicts = [v for v in (lost, measured) if not names or v.checker in names]
    verdict = decide((), verdicts).verdict
    return Decision(
        verdict=verdict, message=f"{verdict}: said the fake", checks=tuple(verdicts), obligations=()
    )
