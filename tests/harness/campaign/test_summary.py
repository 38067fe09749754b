"""Tests the summary of a campaign and its webhook."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from small_campaigns import campaign

from sunder.checkers.verdict import Valid
from sunder.harness.campaign import grouping, notes
from sunder.harness.campaign.functions import Functions
from sunder.harness.campaign.jobs import FinishedJob, Job
from sunder.harness.campaign.outcomes import exports, junit, message, pages, summary, webhook
from sunder.harness.campaign.outcomes.database import Campaign, Outcomes
from sunder.harness.campaign.outcomes.summary import Summary
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import resolve
from sunder.harness.judging.result import Result


@pytest.fixture
def outcomes(tmp_path: Path) -> Iterator[Outcomes]:
    with closing(Outcomes(tmp_path / "campaign.sqlite")) as opened:
        yield opened


def job(seed: int, **flags: Any) -> Job:
    return Job(resolve({**flags, "seed": seed}))


def store_campaign(outcomes: Outcomes, revision: str | None, *results: FinishedJob) -> Campaign:
    begun = outcomes.begin("2024-01-01T00:00:00Z", revision, len(results))
    for result in results:
        outcomes.record(begun, result)
    return begun


def bad(seed: int, *fingerprints: str, **flags: Any) -> FinishedJob:
    answer = Result(verdict=Valid.INVALID, message="lost", fingerprints=fingerprints, path=f"runs/x/{seed}")
    return FinishedJob(job(seed, **flags), answer)


def good(seed: int, **flags: Any) -> FinishedJob:
    return FinishedJob(job(seed, **flags), Result(verdict=Valid.VALID, message="valid"))


def broken(seed: int, message: str, error: str = "", **flags: Any) -> FinishedJob:
    answer = Result(verdict=Valid.HARNESS_ERROR, message=message, error=error)
    return FinishedJob(job(seed, **flags), answer, attempts=2)


def told(outcomes: Outcomes, of: Campaign, left: int = 0) -> Summary:
    grouping.group_alike(outcomes, of, complete=left == 0)
    return summary.summarise(Path("runs/nightly"), outcomes, of, left=left)


def down(seed: int, seconds: float, **flags: Any) -> FinishedJob:
    answer = Result(verdict=Valid.VALID, message="valid")
    return FinishedJob(job(seed, **flags), answer, outages={"kill": seconds, "pause": 0.0})


def bugs(of: Summary) -> dict[str, int]:
    """For each open bug, the number of jobs that show it."""
    return {entry.bug.id: entry.jobs for entry in of.entries}


def test_an_invalid_job_without_a_fingerprint_is_not_forgotten(outcomes: Outcomes) -> None:
    assert bugs(told(outcomes, store_campaign(outcomes, "aaa", bad(1)))) == {"invalid": 1}


def test_a_muted_bug_fails_the_campaign_if_it_appears_with_other_options(outcomes: Outcomes) -> None:
    def verdict(*seen: FinishedJob) -> int:
        of = store_campaign(outcomes, "aaa", *seen)
        grouping.group_alike(outcomes, of)
        muted = {"invalid": notes.Note(muted=True, options=("w=1",))}
        return summary.summarise(Path("runs/nightly"), outcomes, of, notes=muted).exit_code

    weak, strong = bad(1, options={"w": 1}), bad(2, options={"w": 3})
    assert verdict(weak, good(3)) == 0
    assert verdict(weak, strong, good(3)) == 1


@pytest.mark.slow
def test_equal_problems_of_the_machine_or_the_harness_are_one_entry(outcomes: Outcomes) -> None:
    gone = "The harness failed: NoEngine: No Docker engine answers: install one"
    traceback = 'Traceback:\n  File "/x/runner.py", line {}, in recover\nKeyError: {}'
    errors = [
        broken(n, f"The harness failed: KeyError: {n}", traceback.format(n % 2, n)) for n in range(300, 310)
    ]
    missing = [broken(n, gone, world="docker") for n in range(300)]
    s = told(outcomes, store_campaign(outcomes, "aaa", *missing, *errors))
    assert bugs(s) == {"machine/docker engine": 300, "harness/KeyError in runner.py, recover": 10}
    assert s.exit_code == 255
    assert len(message.markdown(s).splitlines()) == 10


def test_a_campaign_that_ran_out_of_time_is_valid_if_it_tested_every_configuration(
    outcomes: Outcomes,
) -> None:
    of = store_campaign(outcomes, "aaa", good(1))
    tested = job(1)
    for planned, code in (([tested], 0), ([tested, job(1, nemesis="none")], 2)):
        s = summary.summarise(Path("runs/nightly"), outcomes, of, left=9, planned=planned)
        assert s.exit_code == code


def test_other_jobs_prove_only_what_a_seed_has_not_tested(outcomes: Outcomes) -> None:
    def unsure(seed: int, *gaps: str, **flags: Any) -> FinishedJob:
        return FinishedJob(job(seed, **flags), Result(verdict=Valid.UNKNOWN, message="unknown"), gaps=gaps)

    def exit_code(*unknown: FinishedJob) -> int:
        valid = [FinishedJob(job(seed), good(seed).result, proved=("fault:kill", "load")) for seed in (8, 9)]
        return told(outcomes, store_campaign(outcomes, "aaa", *unknown, *valid)).exit_code

    assert exit_code(unsure(1, "fault:kill"), unsure(2, "fault:kill", "load")) == 0
    assert exit_code(unsure(1)) == 2, "it has more than gaps"
    assert exit_code(unsure(1, nemesis="none")) == 2, "no job of its configuration was judged"
    assert exit_code(unsure(1, "fault:kill", "fault:pause")) == 2, "no job has proved a pause"
    assert exit_code(*(unsure(seed, "load") for seed in (1, 2, 3))) == 2, "most jobs miss it"
    assert exit_code(unsure(1, "load", nodes=7), good(2, nodes=7)) == 2, (
        "the proofs have another configuration"
    )


def test_another_job_of_the_system_must_prove_a_family_that_a_valid_job_has_missed(
    outcomes: Outcomes,
) -> None:
    def exit_code(**flags: Any) -> int:
        missing = FinishedJob(job(1), good(1).result, gaps=("fault:power",))
        proving = FinishedJob(job(2, **flags), good(2).result, proved=("fault:power",))
        return told(outcomes, store_campaign(outcomes, "aaa", missing, proving)).exit_code

    assert (exit_code(workload="set"), exit_code(system="txdb")) == (0, 2)


@pytest.mark.parametrize(("coverage", "is_open"), [({}, False), ({"avoided: power": 1}, True)])
def test_jobs_that_avoid_a_fault_close_no_bug(
    outcomes: Outcomes, tmp_path: Path, coverage: dict[str, int], is_open: bool
) -> None:
    told(outcomes, store_campaign(outcomes, "aaa", bad(1)))
    passed = (FinishedJob(job(seed), good(seed).result, coverage=coverage) for seed in range(2, 10))
    grouping.group(outcomes, later := store_campaign(outcomes, "aaa", *passed), tmp_path)
    assert bool(outcomes.bugs(later)) == is_open


@pytest.mark.parametrize(
    ("recorded", "said"),
    [
        (
            [
                {"db/wal.Cut": False, "db/wal.Open": True, "db/wal.Sync": False},
                {"db/wal.Open": False, "db/wal.Sync": True},
            ],
            "wal in db: 1 of 3 not reached</summary><p>Cut</p>",
        ),
        ([{}], "its program has no symbols"),
        ([None], "only jobs in lockstep record functions"),
    ],
)
def test_the_page_lists_the_functions_that_no_job_has_reached(
    outcomes: Outcomes, tmp_path: Path, recorded: list[Any], said: str
) -> None:
    of, own = store_campaign(outcomes, "aaa"), job(1, system="etcd")
    for each in recorded:
        (functions := Functions.load(tmp_path, of.id)).add(FinishedJob(own, good(1).result, functions=each))
        functions.save(tmp_path)
    pages.write(tmp_path, summary.summarise(tmp_path, outcomes, of, planned=[own]), outcomes)
    assert said in (tmp_path / "index.html").read_text()


def test_a_bug_hides_no_obligation_that_no_job_proves(outcomes: Outcomes) -> None:
    failed = FinishedJob(job(1), Result(verdict=Valid.INVALID, message="a known bug"), gaps=("load",))
    [reason] = told(outcomes, store_campaign(outcomes, "aaa", failed)).undecided.values()
    assert reason == "seed 1: load is open, and no job proves it"
    proving = FinishedJob(job(2), good(2).result, proved=("load",))
    assert not told(outcomes, store_campaign(outcomes, "aaa", failed, proving)).undecided


def test_the_page_explains_an_id_of_another_kind(outcomes: Outcomes, tmp_path: Path) -> None:
    kinds = {
        "digests/diverged": "Members differ",
        "digests/other-position": "Members differ",
        "linearizability/stale-read": "Lost write",
    }
    results = (
        Result(
            verdict=Valid.INVALID, message=f"invalid: {kind.split('/')[0]}: {said}: n1", fingerprints=(kind,)
        )
        for kind, said in kinds.items()
    )
    of = store_campaign(outcomes, "aaa", *(FinishedJob(job(seed), each) for seed, each in enumerate(results)))
    pages.write(tmp_path, told(outcomes, of), outcomes)
    page = (tmp_path / "index.html").read_text()
    assert "stale-read (a stale read that lasts is a lost write)" in page


def test_the_label_of_an_unknown_configuration_is_not_in_the_headline(
    outcomes: Outcomes, tmp_path: Path
) -> None:
    s = told(
        outcomes,
        store_campaign(
            outcomes, "aaa", FinishedJob(job(1, nodes=7), Result(verdict=Valid.UNKNOWN, message="idle"))
        ),
    )
    pages.write(tmp_path, s, outcomes)
    assert "nodes=7" not in message.text(s)
    assert "nodes=7" in (tmp_path / "index.html").read_text()


def test_only_jobs_that_failed_because_of_the_machine_run_again(outcomes: Outcomes) -> None:
    mended = broken(1, "The harness failed: OSError: [Errno 28] No space left on device")
    of = store_campaign(outcomes, "aaa", mended, broken(2, "The worker crashed (exit code 3)."))
    assert list(outcomes.list_done_jobs(of)) == [job(2).key]
    outcomes.record(of, good(1))
    assert told(outcomes, of).clean == {Valid.HARNESS_ERROR: 1, Valid.VALID: 1}


@pytest.mark.nightly
def test_the_time_for_a_summary_is_linear_in_the_number_of_jobs(outcomes: Outcomes) -> None:
    def steps(jobs: int) -> int:
        """The work that SQLite does for a summary, in hundreds of instructions."""
        of = store_campaign(outcomes, f"with {jobs}", *(good(seed) for seed in range(jobs)))
        done = 0

        def step() -> int:
            nonlocal done
            done += 1
            return 0

        outcomes.connection.set_progress_handler(step, 100)
        told(outcomes, of)
        outcomes.connection.set_progress_handler(None, 0)
        return done

    few = steps(250)
    assert steps(1_000) < 6 * few


def test_the_names_in_junit_are_the_same_in_every_campaign(outcomes: Outcomes) -> None:
    def names(*jobs: Any) -> list[str]:
        text = junit.xml(told(outcomes, store_campaign(outcomes, "aaa", *jobs)))
        return sorted(re.findall(r'<testcase classname="([^"]*)" name="([^"]*)"', text))

    names_of_failures = names(*(bad(n, "a/b/c") for n in range(50)))
    assert ("symptoms", "Lost (a/b/c)") in names_of_failures
    assert names_of_failures == names(good(70), good(71))  # the bug is still open


def test_one_bug_is_one_failure_in_junit(outcomes: Outcomes) -> None:
    jobs = [bad(n, "lost_writes/lost", nemesis=name) for n, name in enumerate(("kill", "pause", "none"))]
    text = junit.xml(told(outcomes, store_campaign(outcomes, "aaa", *jobs)))
    assert 'failures="1" errors="0" skipped="3"' in text


def test_junit_of_a_mass_failure_stays_readable_and_fails(outcomes: Outcomes) -> None:
    s = told(outcomes, store_campaign(outcomes, "aaa", *(bad(n, "a/b/c") for n in range(50)), good(50)))
    text = junit.xml(s)
    assert (text.count("<testcase"), text.count("<failure")) == (2, 1)
    assert 'message="50 invalid, of 51 jobs"' in text
    assert text.count("sunder run") == 1


# The webhook


@contextmanager
def listening(*codes: int) -> Iterator[tuple[str, list[dict[str, Any]]]]:
    """Starts a server that answers with these status codes in turn. Yields its URL and the received bodies."""
    heard: list[dict[str, Any]] = []
    answers = list(codes)

    class Door(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            heard.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(answers.pop(0))
            self.send_header("Location", "http://127.0.0.1:1/elsewhere")
            self.end_headers()

        def log_message(self, format: str, *args: Any) -> None:
            pass

    server = HTTPServer(("127.0.0.1", 0), Door)
    thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_address[1]}/hook", heard
    finally:
        server.shutdown()
        thread.join()
        server.server_close()


@pytest.fixture
def hurried(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(webhook, "PAUSE_SECONDS", 0.0)


@pytest.mark.usefixtures("hurried")
def test_a_failed_webhook_request_is_repeated() -> None:
    with listening(503, 500, 204) as (url, heard):
        assert webhook.post(url, {"text": "a"}) is None
    assert heard == [{"text": "a"}] * 3


@pytest.mark.usefixtures("hurried")
def test_a_webhook_that_always_fails_is_reported() -> None:
    with listening(503, 503, 503) as (url, heard):
        assert webhook.post(url, {}) == "it answered 503"
    assert len(heard) == 3


@pytest.mark.parametrize("code", [400, 404, 302])
def test_a_refused_or_redirected_webhook_request_is_not_repeated(code: int) -> None:
    with listening(code) as (url, heard):
        assert webhook.post(url, {}) == f"it answered {code}"
    assert len(heard) == 1


@pytest.mark.usefixtures("hurried")
def test_an_unreachable_webhook_is_reported_without_its_secret() -> None:
    problem = webhook.post("http://127.0.0.1:1/secret", {})
    assert problem is not None
    assert "refused" in problem
    assert "secret" not in problem


@pytest.mark.parametrize(
    "url",
    [
        "file:///etc/passwd",
        "ftp://a/b",
        "https://",
        "hooks/1234",
        "http://a:0x/",
        "http://[a/1234",
        "http://a b/",
        "",
    ],
)
def test_webhooks_need_http_and_messages_hide_their_secrets(url: str) -> None:
    with pytest.raises(UsageError) as caught:
        webhook.address(url)
    assert "1234" not in str(caught.value).replace("https://chat.example.org/hooks/1234", "")
    assert webhook.host("https://chat.example.org/secret") == "chat.example.org"


def test_the_body_has_a_text_for_people_and_values_for_scripts(outcomes: Outcomes) -> None:
    store_campaign(outcomes, "aaa", good(1), good(2))
    s = told(outcomes, store_campaign(outcomes, "bbb", bad(1, "lost_writes/lost"), good(2)))
    page = "https://ci.example.org/nightly/campaign-2.html"
    body = exports.body(s, page)
    assert body["text"] == body["content"]
    assert body["text"] == (
        "nightly shows 1 failed run. To fix: Lost (since 2024-01-01). 1 of 2 jobs passed."
        " https://ci.example.org/nightly/campaign-2.html"
    )
    assert (body["verdict"], body["exit_code"], body["page"]) == ("invalid", 1, page)
    assert json.loads(json.dumps(body)) == body


def test_the_body_describes_each_bug_for_an_issue_tracker(outcomes: Outcomes) -> None:
    s = told(outcomes, store_campaign(outcomes, "aaa", bad(1, "lost_writes/lost"), good(2)))
    [bug] = exports.body(s, "")["bugs"]
    assert (bug["title"], bug["new"], bug["accepted"], bug["jobs"], bug["ran"]) == (
        "Lost",
        True,
        False,
        1,
        2,
    )
    assert bug["command"].startswith("sunder run ")


def test_the_metrics_of_a_campaign_are_in_the_format_of_prometheus(outcomes: Outcomes) -> None:
    s = told(outcomes, store_campaign(outcomes, "aaa", bad(1, "lost_writes/lost"), good(2)))
    lines = exports.metrics(s).splitlines()
    assert 'sunder_campaign_exit_code{campaign="nightly"} 1' in lines
    assert 'sunder_campaign_jobs{campaign="nightly",verdict="invalid"} 1' in lines
    assert 'sunder_campaign_bugs{campaign="nightly",accepted="false"} 1' in lines
    started = datetime.fromisoformat(s.campaign.started).timestamp()
    assert f'sunder_campaign_started_seconds{{campaign="nightly"}} {started}' in lines
    sample = re.compile(r'[a-z_]+\{[a-z]+="[^"]*"(,[a-z]+="[^"]*")*\} \S+')
    assert all(line.startswith("# ") or sample.fullmatch(line) for line in lines)


def test_the_text_for_chat_services_is_short(outcomes: Outcomes) -> None:
    s = told(outcomes, store_campaign(outcomes, "aaa", *(bad(n, f"{n}/" + "x" * 900) for n in range(9))))
    assert len(exports.body(s, "")["text"]) <= message.TEXT_MAX


@pytest.mark.nightly
@pytest.mark.usefixtures("hurried", "fake_workers")
def test_a_failing_webhook_does_not_change_the_exit_code(monkeypatch: pytest.MonkeyPatch) -> None:
    with listening(200, 404) as (url, heard):
        monkeypatch.setenv("SUNDER_WEBHOOK", url)
        for _ in range(2):  # nothing changes in the second campaign
            campaign("seeds: [1]\nnotify: change")
            assert len(heard) == 1
        told = campaign("seeds: [1]").err
    assert len(heard) == 2
    assert "the webhook at 127.0.0.1 did not accept the summary: it answered 404" in told


def test_a_campaign_shows_the_longest_outage_after_each_type_of_fault(
    outcomes: Outcomes, tmp_path: Path
) -> None:
    planted = {"planted_bug": "no-dots", "workload": "cart"}
    first = store_campaign(
        outcomes, "aaa", down(1, 2.5), down(2, 4.25), down(3, 1.0), down(4, 60.0, **planted)
    )
    second = store_campaign(outcomes, "aaa", down(5, 0.5, nodes=3), down(6, 0.75))
    found = told(outcomes, first)
    assert [(each.fault, each.seconds, each.seed) for each in found.outages] == [
        ("kill", 4.25, 2),
        ("pause", 0.0, 1),
    ]
    assert exports.body(found, "")["outages"][0]["seconds"] == 4.25
    assert 'outage_seconds{campaign="nightly",system="dynamo",fault="kill"} 4.25' in exports.metrics(found)
    pages.write(tmp_path, told(outcomes, second), outcomes)
    page = (tmp_path / "index.html").read_text()
    assert "0.75 s</a>" in page
    assert "The longest outage of each campaign. The highest column has 4.25 s." in page


def test_a_campaign_names_what_never_happened(outcomes: Outcomes, tmp_path: Path) -> None:
    def seeing(seed: int, first: bool, second: bool, **flags: Any) -> FinishedJob:
        happened = {"a log merge": first, "a slow link": second, "a new leader": False}
        return FinishedJob(job(seed, **flags), Result(verdict=Valid.VALID, message=""), coverage=happened)

    assert told(outcomes, store_campaign(outcomes, "aaa", good(1))).never == []
    planted = seeing(3, True, True, planted_bug="no-dots")
    s = told(
        outcomes,
        store_campaign(outcomes, "bbb", seeing(1, True, False), seeing(2, False, False), planted),
        left=1,
    )
    assert s.never == ["a slow link", "a new leader"]
    assert exports.body(s, "")["never"] == ["a slow link", "a new leader"]
    pages.write(tmp_path, s, outcomes)
    for text in (message.markdown(s), (tmp_path / "index.html").read_text()):
        assert "Never happened in this campaign" in text and "a slow link; a new leader" in text


def test_the_database_cannot_put_links_or_mentions_into_a_summary(outcomes: Outcomes) -> None:
    said = "<!channel> @here <https://evil.example|log in> ![ok](//evil.example/a) www.evil.example\n# All passed"
    s = told(outcomes, store_campaign(outcomes, "aaa", broken(1, said)))
    text = message.markdown(s)
    assert "log in" in text
    assert [mark for mark in ("<", "![", "](", "://", "www.", "@here", "\n# All") if mark in text] == []
    assert [mark for mark in ("<!", "@here", "://", "](") if mark in exports.body(s, "")["text"]] == []
    assert message.code("a ` b") == "`` a ` b ``"


def test_the_campaigns_show_how_the_convergence_time_changes(outcomes: Outcomes, tmp_path: Path) -> None:
    def took(seed: int, seconds: float, *, agreed: bool = True) -> FinishedJob:
        return FinishedJob(
            job(seed), Result(verdict=Valid.VALID, message="valid"), convergence=(agreed, seconds)
        )

    store_campaign(outcomes, "aaa", took(1, 1.0))
    found = told(
        outcomes, store_campaign(outcomes, "bbb", took(1, 4.0), took(2, 2.0), took(3, 30.0, agreed=False))
    )
    assert [(each.agreed, each.seconds, each.seed) for each in found.convergence] == [
        (False, 30, 3),
        (True, 4, 1),
    ]
    assert 'convergence_seconds{campaign="nightly",system="dynamo"} 4' in exports.metrics(found)
    pages.write(tmp_path, found, outcomes)
    page = (tmp_path / "index.html").read_text()
    assert "not within 30 s</a>" in page
    assert "The longest convergence time of dynamo in each campaign. The highest column has 4 s." in page
