"""`sunder compare`: each measurement from a history of a few lines, the runs that are reused, and the page."""

from pathlib import Path
from typing import TYPE_CHECKING, Literal

import pytest
from browser import opened
from commands import printed
from contrast import faint_texts
from msgspec.structs import replace

from sunder.checkers.verdict import Valid
from sunder.harness.common.errors import UsageError
from sunder.harness.config import plugins
from sunder.harness.judging import run_files
from sunder.harness.judging.result import Result
from sunder.harness.plugins.compare import command as compare
from sunder.harness.plugins.compare import designs, measure, measured
from sunder.harness.plugins.compare.measure import Death, Part, Pause, Unmeasured
from sunder.harness.plugins.compare.measured import gives_up
from sunder.harness.plugins.compare.page import page as render
from sunder.harness.results.recording import Recording
from sunder.history.history import History
from sunder.history.op import Header
from sunder.history.text import parse

if TYPE_CHECKING:
    from playwright.sync_api import Page

CUT = '{"blocked":[["n1","n2"],["n1","n3"],["n2","n1"],["n3","n1"]]}'
SPLIT = f"""
nemesis invoke partition {CUT} family="partition"
nemesis ok partition {{"verified":true}} family="partition"
"""
JOIN = """
nemesis invoke heal-partition family="partition" heal=true
nemesis ok heal-partition {"verified":true} family="partition" heal=true
"""


def history(text: str) -> History:
    """Events are one second apart."""
    parsed = parse(text, Header(nodes=("n1", "n2", "n3"), workload="set", families=("partition",)))
    return History(parsed.header, [replace(event, time=event.index * 10**9) for event in parsed.events])


def add(number: int, node: str, end: str = "ok") -> str:
    """Adds `number` through a client of this node. The client's process has the same number."""
    return (
        f"{number} invoke add {number} key=set node={node}\n{number} {end} add {number} key=set node={node}\n"
    )


def read(shown: str, node: str = "n2", final: str = "") -> str:
    return f"9 invoke read key=set node={node} {final}\n9 ok read [{shown}] key=set node={node}\n"


def final(shown: str) -> str:
    return read(shown, final="final=true")


def test_the_smaller_side_of_a_partition_gets_no_answers() -> None:
    seen = measure.partition(
        history(add(1, "n1") + SPLIT + add(2, "n1", "info") + add(3, "n2") * 5 + JOIN + final("1,3"))
    )
    assert (seen.small.nodes, seen.small.answered.share) == (("n1",), 0.0)
    assert (seen.large.nodes, seen.large.answered.share) == (("n2", "n3"), 1.0)
    assert gives_up(seen) == ("Gives up the smaller side: it gets no answers.", "Nothing is lost.")


def test_the_larger_side_answers_when_another_node_has_taken_over() -> None:
    waiting = SPLIT + add(2, "n1", "info") + add(3, "n2", "fail") * 5
    silent = measure.partition(history(waiting + JOIN + final("")))
    assert gives_up(silent)[0] == "Gives up all answers: neither side gets any."
    resumed = measure.partition(history(waiting + add(4, "n2") + JOIN + final("4")))
    assert gives_up(resumed)[0] == "Gives up the smaller side, and at first the larger one too."


def test_both_sides_answer_and_one_loses_its_writes() -> None:
    seen = measure.partition(history(SPLIT + add(2, "n1") + add(3, "n2") + JOIN + final("3")))
    assert (seen.small.answered.share, seen.large.answered.share, seen.lost_writes) == (1.0, 1.0, Part(2, 1))
    assert sum(second.lost for second in seen.small.seconds) == 1
    assert sum(second.lost for second in seen.large.seconds) == 0
    assert gives_up(seen) == ("Gives up writes: both sides answer.", "Some acknowledged writes are lost.")


def test_writes_that_are_lost_at_any_time_are_not_blamed_on_the_partition() -> None:
    lines = add(1, "n2") + SPLIT + add(2, "n1", "info") + add(3, "n2") + JOIN
    seen = measure.partition(history(lines + final("3")))
    assert gives_up(seen)[1] == "Writes are lost, even without the split."


def test_a_refused_comparison_is_an_answer_and_a_conflict() -> None:
    refused = 'error="`cas`\\u0020changed\\u0020nothing"'
    lines = f"""
1 invoke add 1 key=set node=n1
1 invoke put 1 key=set node=n1
1 fail put 1 key=set node=n1 {refused}
1 fail add 1 key=set node=n1 {refused}
"""
    seen = measure.partition(history(SPLIT + lines + JOIN + final("")))
    assert (seen.small.answered.share, seen.retries, seen.merges, seen.lost_writes) == (1.0, 1, 0, Part(0, 0))


def test_siblings_are_a_conflict_that_clients_see() -> None:
    lines = "5 invoke get key=set node=n1\n5 ok get [2,3] key=set node=n1\n"
    seen = measure.partition(history(SPLIT + add(2, "n1") + add(3, "n2") + JOIN + lines + final("2,3")))
    assert (seen.merges, seen.retries, seen.lost_writes.found) == (1, 0, 0)
    assert gives_up(seen) == (
        "Gives up agreement: both sides answer.",
        "Nothing is lost, but clients must merge versions.",
    )


def test_clients_agree_after_the_last_read_that_misses_a_write() -> None:
    seen = measure.partition(history(SPLIT + add(2, "n1") + JOIN + read("") + read("2") + final("2")))
    # The write ends at event 3, the partition at 5, and the read begins at 6.
    assert (seen.stale_seconds, seen.agreed_after_seconds) == (3.0, 1.0)


def test_a_lost_write_does_not_make_reads_stale() -> None:
    seen = measure.partition(history(SPLIT + add(2, "n1") + JOIN + read("") + final("")))
    assert (seen.lost_writes.found, seen.stale_seconds) == (1, 0.0)


def test_a_run_on_a_busy_machine_is_not_measured() -> None:
    waiting = add(1, "n1", "info") * 4
    assert "only 1 of 5 requests" in measure.too_busy(history(waiting + add(2, "n2") + SPLIT + JOIN))
    assert measure.too_busy(history(add(1, "n1") + SPLIT + waiting + JOIN)) == ""


def test_writes_pause_after_a_node_dies() -> None:
    killed = """
nemesis invoke kill {"nodes":["n1"]} family="kill"
nemesis ok kill {"verified":true} family="kill"
"""
    restarted = """
nemesis invoke restart {"nodes":["n1"]} family="kill" heal=true
nemesis ok restart {"verified":true} family="kill" heal=true
"""
    waiting = add(2, "n1", "info") * 3
    text = history(add(1, "n2") + killed + waiting + add(3, "n2") + restarted + final("1,3"))
    assert measure.death(text) == Death(Pause(8.0, over=True), Part(1, 0))


WRONG = """
nemesis invoke skew {"offsets_ns":{"n1":5}} family="clock"
nemesis ok skew {"verified":true} family="clock"
"""


def put(number: int, end: str = "ok") -> str:
    return f"{number} {end} put {number} key=set\n"


def test_a_wrong_clock_lets_an_older_write_replace_a_newer_one() -> None:
    puts = put(1, "invoke") + put(1) + put(2, "invoke") + put(2)
    text = history(WRONG + add(1, "n1") + add(2, "n2") + puts + "3 invoke get\n3 ok get [1]\n" + final("1"))
    seen = measure.wrong_clock(text)
    assert (seen.lost_writes, seen.stale_reads) == (Part(2, 1), Part(1, 0))


def test_a_write_at_the_same_time_is_not_blamed_on_the_clock() -> None:
    puts = put(1, "invoke") + put(2, "invoke") + put(2) + put(1)
    text = history(WRONG + add(1, "n1") + add(2, "n2") + puts + "3 invoke get\n3 ok get [1]\n" + final("1"))
    assert measure.wrong_clock(text).lost_writes.found == 0


def test_a_later_fault_does_not_count_for_the_partition() -> None:
    lines = SPLIT + add(2, "n2") + JOIN + add(3, "n2") + WRONG + add(4, "n2")
    assert measure.partition(history(lines + final("2,3"))).lost_writes == Part(2, 0)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (add(1, "n1") + final("1"), "the run ended before the partition"),
        (SPLIT.replace("true", "false") + final(""), "the partition had no effect"),
        (SPLIT + add(1, "n1") + JOIN, "no client could read the set after the heal"),
    ],
)
def test_a_run_that_shows_nothing_says_why(text: str, why: str) -> None:
    with pytest.raises(Unmeasured, match=why):
        measure.partition(history(text))


def rows(folder: Path) -> list[measured.Row]:
    """Returns two rows of the table: a design with a measured partition, and one whose nodes did not start."""
    lost = measure.partition(history(SPLIT + add(2, "n1") + add(3, "n2") + JOIN + final("3")))
    why = "the nodes did not start"
    return [
        measured.Row(
            design=designs.DESIGNS[0],
            run=folder / "set" / "1",
            partition=lost,
            death=why,
            clock=why,
        ),
        measured.row(designs.Design(name="x", title="X <1>", system="x"), "install its driver"),
    ]


def test_the_page_shows_measured_and_missing_rows(tmp_path: Path) -> None:
    text = render(rows(tmp_path), tmp_path, "sunder compare")
    assert 'href="set/1/report.html"' in text
    assert text.count("not measured: the nodes did not start") == 3
    assert "X &lt;1&gt;" in text
    assert text.count("Not measured: install its driver") == 2  # in the summary and in the table


@pytest.mark.browser
@pytest.mark.parametrize(("width", "scheme"), [(390, "dark"), (1440, "light")])
def test_the_page_fits_phones_and_screens(
    tmp_path: Path, page: Page, width: int, scheme: Literal["light", "dark"]
) -> None:
    file = tmp_path / "index.html"
    file.write_text(render(rows(tmp_path), tmp_path, "sunder compare"))
    page.set_viewport_size({"width": width, "height": 900})
    seen = opened(page, file)
    assert (seen.requests, seen.errors) == ([], [])
    assert page.evaluate("document.documentElement.scrollWidth") == width
    assert page.locator(".designs:visible").count() == 1
    name = page.locator(".designs-table tbody th").first.bounding_box()
    assert name is not None
    assert name["width"] > 300  # on a phone, the name has a line of its own
    read, faint = faint_texts(page)
    assert read > 30
    assert faint == {}


def test_names_select_designs_and_other_databases() -> None:
    assert [design.title for design in designs.select_designs(("dynamo", "etcd", "dynamo-lww"))] == [
        "Dynamo, keeps all versions",
        "Dynamo, last write wins",
        "etcd",
    ]
    with pytest.raises(UsageError, match="did you mean 'cassandra'"):
        designs.select_designs(("casandra",))
    with pytest.raises(UsageError) as unknown:
        designs.select_designs(("nope",))
    assert str(unknown.value).count(" cassandra,") == 1


def test_a_finished_run_is_made_again_only_if_its_client_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = designs.settings(designs.DESIGNS[0], tmp_path, 1)
    found = Result(verdict=Valid.VALID, message="valid", seed=1, checks=())
    recording = Recording.begin(settings)
    recording.environment["plugins"] = {"database.py": "old"}
    recording.conclude(found)
    for version, is_found in (("old", True), ("new", False)):
        monkeypatch.setattr(plugins, "hash_plugins", lambda version=version: {"database.py": version})
        assert (measured.newest(settings) is not None) == is_found


@pytest.mark.parametrize("name", [run_files.RESULTS, run_files.SETTINGS, run_files.HISTORY])
@pytest.mark.parametrize(
    "content", [b"", b"{[", b'{"format":"sunder-history","version":1}\n{"value":[[]]}\n']
)
def test_a_damaged_run_is_not_measured(name: str, content: bytes, tmp_path: Path) -> None:
    settings = designs.settings(designs.DESIGNS[0], tmp_path, 1)
    found = Result(verdict=Valid.VALID, message="valid", seed=1, checks=())
    recording = Recording.begin(settings)
    recording.conclude(found)
    (recording.folder / name).write_bytes(content)
    assert measured.problem(measured.newest(settings))


@pytest.mark.nightly
def test_the_command_measures_the_simulated_designs(alone: Path) -> None:
    printed(["compare", "dynamo"])
    page, runs = Path("compare", compare.PAGE).read_text(), sorted(alone.glob("compare/set/*"))
    assert len(runs) == 2 and "not measured" not in page.lower()
    assert "Nothing is lost, but clients must merge versions." in page
    assert "Gives up writes: both sides answer." in page
    assert all(f'href="set/{run.name}/report.html"' in page for run in runs)
    assert 'class="lost"' in Path("compare/picture.svg").read_text()
    printed(["compare", "dynamo"])
    assert sorted(alone.glob("compare/set/*")) == runs, "finished runs are not repeated"
