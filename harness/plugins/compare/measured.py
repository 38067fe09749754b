"""Finds the saved runs of the databases that `sunder compare` shows, and measures them."""

from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

import msgspec

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config import configuration, plugins
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import declaration
from sunder.harness.judging import run_files
from sunder.harness.plugins.compare import measure
from sunder.harness.plugins.compare.designs import Design
from sunder.harness.plugins.compare.measure import Death, Partition, Unmeasured, WrongClock
from sunder.harness.results import run_folder
from sunder.history import journal, shape
from sunder.history.history import History, Malformed

NO_REPLICAS = "an emulator has no replicas"


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one design. If something was not measured, a string says why.

    `run` is the folder of the run, if there is one.
    """

    design: Design
    run: Path | None = None
    partition: Partition | str
    death: Death | str
    clock: WrongClock | str

    @property
    def is_measured(self) -> bool:
        return not all(isinstance(each, str) for each in (self.partition, self.death, self.clock))

    @property
    def split(self) -> Partition | str:
        """The measurements of the partition, or the reason why there are none. A design without replicas has none."""
        return self.partition if self.design.replicated else NO_REPLICAS


def splits(rows: Iterable[Row]) -> list[tuple[str, Partition]]:
    """Returns the title and the measurements of each design that was measured while the network was split."""
    return [(row.design.title, row.split) for row in rows if not isinstance(row.split, str)]


def newest(settings: Settings) -> run_folder.SavedRun | None:
    """Returns the newest run with these settings, or None if there is none.

    Leaves out damaged runs, runs that the user interrupted, and runs with another version of the user's client.
    """
    client = f"{DATABASES[settings.system].__module__.rpartition('.')[2]}.py"
    version = plugins.hash_plugins().get(client)
    folders = sorted(Path(settings.runs).glob(f"{settings.title}/*/{run_files.RESULTS}"), reverse=True)
    for file in folders:
        try:
            saved = run_folder.read_run(file.parent)
        except UsageError:
            continue
        about = saved.environment
        is_current = not about.get("interrupted") and about.get("plugins", {}).get(client) == version
        asked = msgspec.structs.replace(configuration.screen_settings(settings), runs=saved.settings.runs)
        if saved.settings == asked and is_current:
            return saved
    return None


def problem(run: run_folder.SavedRun | None) -> str:
    """Returns the reason why a run cannot be measured, or "" if it can."""
    if run is None or run.result is None:
        return "the run did not finish"
    if run.result.verdict is Valid.HARNESS_ERROR:
        return run.result.message
    try:
        history = journal.read_journal(run_files.find_history(run.folder))
        shape.check_shape(history)
        return measure.too_busy(history)
    except Malformed as problem:
        return str(problem)


def row(design: Design, run: run_folder.SavedRun | str) -> Row:
    """Returns the measurements of one database. `run` is its saved run, or the reason why there is none."""
    run = run if isinstance(run, str) else problem(run) or run
    if isinstance(run, str):
        return Row(design=design, partition=run, death=run, clock=run)
    history = journal.read_journal(run_files.find_history(run.folder))

    def measure_family[T](family: str, measurement: Callable[[History], T]) -> T | str:
        if why := declaration.list_refused_faults(DATABASES[design.system]).get(family):
            return why if design.replicated else NO_REPLICAS
        try:
            return measurement(history)
        except Unmeasured as unmeasured:
            return str(unmeasured)

    return Row(
        design=design,
        run=run.folder,
        partition=measure_family("partition", measure.partition),
        death=measure_family("kill", measure.death),
        clock=measure_family("clock", measure.wrong_clock),
    )


def summary(row: Row) -> str:
    """Returns everything that a design gives up, for each fault that was measured. Empty if nothing was measured."""
    sentences: list[str] = []
    if isinstance(row.split, Partition):
        sentences += gives_up(row.split)
        if row.split.stale_reads.found:
            sentences.append("Some reads are stale.")
    if isinstance(clock := row.clock, WrongClock):
        losses = {
            "some writes are lost": clock.lost_writes.found,
            "some reads are stale": clock.stale_reads.found,
            f"{'most' if clock.failed.share > 0.5 else 'some'} requests fail": clock.costs_requests,
        }
        sentences += _losses("While a clock is wrong", losses)
    if isinstance(death := row.death, Death):
        pause = "writes pause" if death.pause.answers else "writes stop"
        losses = {pause: death.pause.is_long, "some reads are stale": death.stale_reads.found}
        sentences += _losses("After a node dies", losses)
    return " ".join(sentences)


def _losses(when: str, losses: Mapping[str, int]) -> list[str]:
    """Returns a sentence with the losses that happened, if there are any."""
    happened = [loss for loss, number in losses.items() if number]
    return [f"{when}, {' and '.join(happened)}."] if happened else []


def gives_up(p: Partition) -> tuple[str, str]:
    """Returns two short sentences about a measured partition: what the design gives up, and what happened to the writes."""
    return _describe_trade_off(p), _fate(p)


def _describe_trade_off(p: Partition) -> str:
    match p.small.pause.answers, p.large.pause.answers:
        case True, True if p.lost_writes.found:
            return "Gives up writes: both sides answer."
        case True, True if p.merges:
            return "Gives up agreement: both sides answer."
        case True, True:
            return "Both sides answer."
        case True, False:
            return "Gives up the larger side: it gets no answers."
        case False, True if p.large.pause.is_long:
            return "Gives up the smaller side, and at first the larger one too."
        case False, True:
            return "Gives up the smaller side: it gets no answers."
        case _:
            return "Gives up all answers: neither side gets any."


def _fate(p: Partition) -> str:
    # Some databases lose writes without any fault, because concurrent writes overwrite each other.
    if 2 * p.lost_outside.share > p.lost_writes.share:
        return "Writes are lost, even without the split."
    if p.lost_writes.found:
        return "Some acknowledged writes are lost."
    return "Nothing is lost, but clients must merge versions." if p.merges else "Nothing is lost."
