"""A green report says what has survived what, and how long each heal took. It says only what the history shows."""

import re
from functools import partial
from pathlib import Path

import msgspec
import pytest
from commands import printed
from green_runs import list_times, report, run
from msgspec.structs import replace
from pages import read_heals, read_text, read_tiles
from stored_samples import STORED, unpack
from timed_histories import ns, probe, tell

import sunder
from sunder.checkers.figures.convergence import doubt, read_agreement
from sunder.checkers.figures.counts import Figures
from sunder.checkers.health.agreement import Last, Measurement
from sunder.harness.results import run_folder
from sunder.harness.results.figures import describe_time

KILL, PAUSE = "kill n1", "pause n2"


def read(page, pattern):
    return read_text(re.search(pattern, page)[0])


def measure(at, lower, upper, **more):
    usual = {"round": 1, "after": "heal", "is_quiet": False, "unit": "keys", "nodes": ()}
    usual |= {"curve": ((0, 1), (ns(lower), 0)), "source": "replica reads", "last": Last("n2", "k7")}
    found = Measurement(began_ns=ns(at), lower_ns=ns(lower), upper_ns=upper and ns(upper), **usual | more)
    return probe(at, "convergence", msgspec.to_builtins(found))


def report_of(*measurements, overrule=lambda figure: figure):
    history = tell(*measurements)
    figures = Figures(convergence=overrule(read_agreement(history)))
    return report(sunder.Result(verdict=sunder.Valid.VALID, message="", figures=figures, history=history))


def test_the_headline_names_the_store_its_nodes_the_faults_and_the_time():
    headline = read(report(run("built-in")), "<h1>.*?</h1>")
    assert re.fullmatch(r"dynamo on 5 nodes survived 3 faults in \d s: \w+, \w+ and \w+", headline)
    assert {"kill", "pause", "clock"} < {*re.findall(r"\w+", headline)}


def test_a_run_without_faults_has_survived_nothing():
    headline = read(report(sunder.run(nemesis="none", time="0.5s", seed=1)), "<h1>.*?</h1>")
    assert headline.startswith("dynamo on 5 nodes passed all checks") and headline.endswith("without faults")


def test_the_headline_keeps_the_losses_that_a_valid_run_has_allowed():
    result = sunder.run(preset="lww", time="2s", nemesis="partition", seed=1)
    page = report(result)
    assert f"; {result.figures.writes.lost} lost writes are allowed, because" in read(page, "<h1>.*?</h1>")
    assert "tile tone-" not in page
    assert page.count('href="#timeline&amp;event=') == result.figures.writes.lost


def test_each_heal_names_its_fault_but_no_clock_and_what_has_repaired_it():
    result = run("built-in")
    rows, times = read_heals(report(result)), list_times(result)
    assert [row["After"] for row in rows] == [KILL, PAUSE]
    assert [(row["Last key"], row["Last node"], row["Repaired by"]) for row in rows] == [
        (each.last.key, each.last.node, each.last.cause) for each in times
    ]


@pytest.mark.parametrize(
    ("source", "columns"),
    [
        ("replica reads", ["Last key", "Last node"]),
        ("digests", ["Last node"]),
        ("answers", ["Last key", "Last node"]),
    ],
)
def test_a_users_store_has_a_row_for_each_heal_and_only_the_columns_that_its_history_shows(source, columns):
    first, second = read_heals(report(run(source)))[:2]
    assert [*first] == ["When", "After", "Time", *columns]
    assert "n1 is cut off" in first["After"] and "n3 is cut off" in second["After"]
    assert (first["Time"] == "not measured") == (source == "answers")


def test_a_time_that_is_only_a_bound_or_was_not_measured_says_so():
    page = report_of(
        measure(1, 0.5, 0.9),
        measure(2, 0.3, None, is_cut_short=True),
        measure(3, 0, None, is_measured=False, what="n3 did not answer", last=None),
    )
    assert [(row["When"], row["Time"], row["Last node"]) for row in read_heals(page)] == [
        ("1.000 s slowest", "within 900 ms last seen to differ after 500 ms", "n2"),
        ("2.000 s", "at least 300 ms then the next fault came", "n2 still behind"),
        ("3.000 s", "not measured n3 did not answer", ""),
    ]
    assert "interrupted 1 other heal, which may have been slower" in page


def test_two_rows_of_one_heal_name_their_sources():
    quiet = {"is_quiet": True, "source": "digests", "unit": "nodes", "what": "n2 differed"}
    page = report_of(measure(1, 0.5, 0.6), measure(1, 0.7, 0.8, **quiet))
    assert [row["When"] for row in read_heals(page)] == ["1.000 s replica reads", "1.000 s slowest digests"]


def test_the_chart_has_the_limit_unless_that_would_flatten_the_bars():
    for limit, is_drawn in ((1, True), (10, False)):
        page = report_of(
            measure(1, 0.5, 0.9), measure(2, 0.1, 0.2), overrule=partial(replace, limit_seconds=limit)
        )
        assert f"The limit is {limit} s." in page and ('class="limit"' in page) == is_drawn


def test_a_run_that_has_not_proved_its_measurements_shows_none_of_them():
    page = report_of(measure(1, 0.5, 0.9), overrule=lambda figure: doubt(figure, "a digest is a constant"))
    assert [row["Time"] for row in read_heals(page)] == ["not measured"]
    assert "900 ms" not in read(page, '<section id="convergence".*?</section>')
    assert read_tiles(page)["Convergence"] == "not measured a digest is a constant"


@pytest.mark.parametrize(
    ("curve", "said"),
    [
        (
            [(0, 3), (0.1, 2), (0.9, 1), (1, 0)],
            "After 100 ms, 2 still were. Most of the time went into the next 800 ms",
        ),
        ([(0, 3), (0.3, 2), (0.7, 1), (1, 0)], "Repairs went on for most of the time: 3 took 1 s"),
        ([(0, 2), (0.8, 1), (1, 0)], "Most of the time went into the first 800 ms"),
        (
            [(0, 1), (0.2, 0), (1, 0)],
            "None was behind after 200 ms. The other 800 ms passed until sunder had seen",
        ),
    ],
)
def test_the_slowest_heal_says_where_it_has_spent_its_time(curve, said):
    page = report_of(measure(1, 1, 1, curve=[(ns(at), behind) for at, behind in curve]))
    assert f"It waited for n2, which got k7 last. At first, {curve[0][1]} key" in page and said in page


@pytest.mark.parametrize(("heals", "shown"), [(300, 300), (1_200, 1_000)])
def test_a_long_run_begins_with_its_slowest_heals_and_its_chart_has_the_slowest(heals, shown):
    times = [7 if at == 277 else 0.1 + at % 9 / 10 for at in range(heals)]
    page = report_of(*(measure(10 * at + 1, each, each) for at, each in enumerate(times)))
    rows = read_heals(page)
    assert len(rows) == shown and [row["When"] for row in rows if "slowest" in row["When"]] == [
        "2771.000 s slowest"
    ]
    assert read(page, '<div class="heals">.*?<tbody><tr>.*?</tr>').endswith("slowestno faultwithin 7 sk7n2")
    assert "<title>At 2,771.0 s: within 7 s" in page


@pytest.mark.parametrize("release", sorted(each.parent.name for each in STORED.glob("*/dynamo.tar.xz")))
def test_the_rows_of_a_stored_run_agree_with_its_tile(workdir, release):
    unpack(f"{release}/dynamo.tar.xz", Path())
    [job] = (each.parent for each in Path("runs").glob("*/set/2*/results.json"))
    printed(["report", str(job)])
    page = (job / "report.html").read_text()
    [slowest] = (row for row in read_heals(page) if "slowest" in row["When"])
    saved = run_folder.read_run(job).result.figures.convergence
    assert re.search(r"[\d.]+ m?s", slowest["Time"])[0] in read_tiles(page)["Convergence"]
    assert saved is None or slowest["Time"].startswith(describe_time(saved.time))
