"""The report as a whole: it is complete, it loads nothing, and values from a history cannot run as code."""

import base64
import hashlib
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import hostile
import pytest
import sample_runs
from commands import python
from failures import make_anomaly
from msgspec.structs import replace

from sunder.checkers.figures.measure import measure
from sunder.checkers.obligations import decide
from sunder.checkers.verdict import Anomaly, Edge, Valid, Verdict
from sunder.harness.judging.result import Result, build_result
from sunder.harness.results.report.page import render
from sunder.history.history import History
from sunder.history.op import PROBE, Header, Op
from sunder.history.text import parse

COMMAND = "sunder run --workload register --seed 7"


class Page(HTMLParser):
    """A parsed page: its elements, its scripts and styles, and its visible text."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.code: list[tuple[str, dict[str, str | None], str]] = []
        self.words: list[str] = []
        self._inside = ""
        self.feed(html)
        self.close()

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        self._inside = tag if tag in ("script", "style") else ""
        if self._inside:
            self.code.append((tag, dict(attrs), ""))

    def handle_endtag(self, tag: str) -> None:
        self._inside = ""

    def handle_data(self, data: str) -> None:
        if self._inside:
            tag, attributes, content = self.code[-1]
            self.code[-1] = (tag, attributes, content + data)
        else:
            self.words.append(data)

    @property
    def text(self) -> str:
        return " ".join(" ".join(self.words).split())

    def ids(self) -> set[str | None]:
        return {attributes.get("id") for _, attributes in self.elements}


@pytest.fixture(scope="module")
def run() -> History:
    return sample_runs.history(seconds=12)


@pytest.fixture(scope="module")
def red(run: History) -> str:
    anomalies = [sample_runs.lost_write(run), sample_runs.lost_write(run, "k2", -4)]
    results = sample_runs.results(*sample_runs.verdicts(*anomalies))
    return render(run, results, sample_runs.logs(run), title="register/campaign-7", command=COMMAND)


def rendered(history: History, results: Result, logs: dict[str, str] | None = None) -> Page:
    return Page(render(history, results, logs or {}, title="run", command=COMMAND))


def test_a_report_explains_its_own_terms_but_not_the_words_in_a_log(run: History) -> None:
    logs = {node: text.replace("\n", " rotation\n") for node, text in sample_runs.logs(run).items()}
    results = sample_runs.results(*sample_runs.verdicts(sample_runs.lost_write(run)))
    page, _, terms = rendered(run, results, logs).text.partition("What the words on this page")
    assert "witness The few operations" in terms and "campaign" not in terms
    assert "rotation" in page and "rotation" not in terms


def test_the_content_security_policy_allows_only_the_pages_own_code(red: str) -> None:
    page = Page(red)
    policy = next(a["content"] for _, a in page.elements if a.get("http-equiv") == "Content-Security-Policy")
    assert policy is not None
    own = [(tag, content) for tag, a, content in page.code if a.get("type") != "application/octet-stream"]
    assert [tag for tag, _ in own] == ["style", "script"]
    for tag, content in own:
        digest = base64.b64encode(hashlib.sha256(content.encode()).digest()).decode()
        assert f"{tag}-src 'sha256-{digest}'" in policy
    assert policy.startswith("default-src 'none';")
    assert "unsafe" not in policy


def test_a_fault_that_is_only_near_the_witness_is_no_clue() -> None:
    history = parse(
        """
        nemesis info phase safety
        0 invoke get key=x
        0 ok get [] key=x
        nemesis invoke kill {"fault":"kill","nodes":["n1"]} family=kill
        nemesis ok kill {"verified":true}
        nemesis invoke restart {"fault":"restart","nodes":["n1"]} family=kill heal=true
        nemesis ok restart {"verified":true}
        0 invoke put 1 key=x context=[]
        0 ok put 1 key=x
        nemesis invoke kill {"fault":"kill","nodes":["n2"]} family=kill
        nemesis ok kill {"verified":true}
        nemesis info phase heal
        nemesis invoke restart {"fault":"restart","nodes":["n2"]} family=kill heal=true
        nemesis ok restart {"verified":true}
        1 invoke get key=x final=true
        1 ok get [] key=x
        """,
        Header(system="own", nodes=("n1", "n2")),
    )
    put, read = (o.index for o in history.client[1:])
    lost = Anomaly(
        kind="vanished",
        key="x",
        message="1 is lost",
        witness=(1, put, read),
        context=(1,),
        edges=(Edge(put, read, "missed"),),
    )
    hint = Verdict(
        checker="convergence",
        valid=Valid.INVALID,
        anomalies=(Anomaly(kind="hint-lost", message="Lost hint: of y"),),
    )

    def first_screen(anomaly: Anomaly) -> str:
        verdicts = [Verdict(checker="lost_writes", valid=Valid.INVALID, anomalies=(anomaly,)), hint]
        return rendered(history, sample_runs.results(*verdicts)).text.rpartition("Summary")[0]

    text = first_screen(lost)
    assert "clue" not in text.lower() and "cause" not in text
    assert "1 other anomaly Lost hint: of y" in text


@pytest.mark.parametrize(("verdict", "said"), [("valid", True), ("unknown", True), ("invalid", False)])
def test_a_planted_bug_that_was_not_found_is_mentioned_with_the_verdict(
    run: History, verdict: str, said: bool
) -> None:
    text = rendered(run, sample_runs.results(verdict=verdict)).text
    assert ("the bug hint-pop-first was not found by this run" in text) == said


def test_every_witness_is_described_and_drawn(run: History, red: str) -> None:
    text = Page(red).text
    for anomaly in (sample_runs.lost_write(run), sample_runs.lost_write(run, "k2", -4)):
        assert anomaly.message[1:] in text
        for why in anomaly.why:
            assert why in text
        for index in anomaly.witness:
            assert f"event {index} " in text
    assert red.count('class="picture full" ') == red.count('class="picture compact" ') == 2
    for edge in ("superseded", "read-from", "real-time", "observed"):
        assert red.count(f'class="edge-name {edge}"') == 4


def test_log_lines_near_the_witness_are_shown(run: History) -> None:
    lost = sample_runs.lost_write(run)
    at = run.events[lost.witness[1]].time / 1e9
    logs = {"n1": f"+{at:.6f} a line of that moment\n+{at + 60:.6f} a line of long after\n"}
    text = rendered(run, sample_runs.results(*sample_runs.verdicts(lost)), logs).text
    assert "a line of that moment" in text
    assert "a line of long after" not in text


@pytest.mark.slow
def test_equal_input_gives_an_equal_page_whatever_the_hash_seed() -> None:
    script = (
        "import hashlib, sample_runs\n"
        "from sunder.harness.results.report.page import render\n"
        "h = sample_runs.history(seconds=6)\n"
        "r = sample_runs.results(*sample_runs.verdicts(sample_runs.lost_write(h)))\n"
        "print(hashlib.sha256(render(h, r, sample_runs.logs(h), title='t', command='c').encode()).hexdigest())\n"
    )
    here = Path(sample_runs.__file__).parent
    first, second = (python("-c", script, at=here, PYTHONHASHSEED=seed).stdout for seed in ("1", "2"))
    assert first == second != ""


def test_stored_values_cannot_break_the_page() -> None:
    html = hostile.page()
    html.encode()
    page = Page(html)
    assert [tag for tag, _ in page.elements].count("script") == 2
    assert "img" not in {tag for tag, _ in page.elements}
    assert not [a for _, attributes in page.elements for a in attributes if a.startswith("on")]
    assert "\x00" not in html
    assert "\u202e" not in html
    assert hostile.HOSTILE[1] in page.text


def test_a_run_without_effective_faults_is_marked() -> None:
    run = sample_runs.history(seconds=12, inert=True)
    text = rendered(run, sample_runs.results(*sample_runs.verdicts(), verdict="unknown")).text
    assert "0 of 2 faults verified" in text


def test_the_end_of_an_incomplete_history_is_shown() -> None:
    run = sample_runs.history(seconds=4, torn="line 912 is not whole")
    text = rendered(run, sample_runs.results(*sample_runs.verdicts(), verdict="valid")).text
    assert "The last line of the history is incomplete: line 912 is not whole" in text


def test_measured_anomalies_are_not_shown_as_witnesses() -> None:
    run = sample_runs.history(seconds=5)
    lost = sample_runs.lost_write(run)
    measured = Verdict(
        checker="lost_writes", valid=Valid.INVALID, judged=False, reason="not guaranteed", anomalies=(lost,)
    )
    page = rendered(run, sample_runs.results(measured, Verdict(checker="siblings", valid=Valid.VALID)))
    assert "witness" not in page.ids()
    assert "anomalies" in page.ids()
    assert lost.message in page.text


@pytest.mark.slow
def test_long_lists_of_anomalies_and_faults_are_folded() -> None:
    run = sample_runs.history(seconds=300, rate=2)
    anomalies = [Anomaly(kind="vanished", message=f"Write {i} vanished") for i in range(20)]
    lost = Verdict(checker="lost_writes", valid=Valid.INVALID, anomalies=tuple(anomalies))
    page = rendered(run, sample_runs.results(lost))
    assert all(a.message in page.text for a in anomalies)
    assert "16 more" in page.text and "14 more" in page.text  # of 20 anomalies, and of 74 faults
    assert "74 of 74 faults verified" in page.text


def broken(checker: str, kind: str, **more: Any) -> Verdict:
    found = make_anomaly(checker, kind=kind, message=f"Found by {checker}")
    return Verdict(checker=checker, valid=Valid.INVALID, anomalies=(found,), **more)


@pytest.mark.parametrize(("other", "first"), [("watch", "digests"), ("set_full", "set_full")])
def test_only_lost_data_comes_before_members_that_differ(other: str, first: str) -> None:
    result = build_result(decide((), [broken(other, "lost"), broken("digests", "diverged")]), parse(""))
    assert result.message.startswith(f"invalid: {first}: ")
    assert f"Found by {first} Broken guarantee" in rendered(parse(""), result).text


@pytest.mark.parametrize("kind", ["digests-differ", "diverged", "slow"])
def test_replicas_are_not_said_to_agree_if_an_anomaly_refutes_it(kind: str) -> None:
    time = {
        "source": "answers",
        "round": 1,
        "began_ns": 0,
        "after": "heal",
        "lower_ns": 1,
        "upper_ns": 2,
        "unit": "keys",
    }
    asked = Op(PROBE, "invoke", "convergence")
    seen = asked.complete_as("ok", time | {"nodes": [], "curve": [[2, 0]], "source": "digests"})
    result = sample_runs.results(broken("convergence", kind))
    result = replace(result, figures=measure(History(Header(), [asked, seen]), result.checks))
    assert ("Convergence 0 s at most" in rendered(parse(""), result).text) == (kind == "slow")


@pytest.mark.parametrize(
    "flags", ["--system votes", "--client db/votes.py", "--plugin votes.py --system votes"]
)
def test_a_command_that_lacks_a_plugin_of_its_run_says_so(flags: str) -> None:
    used = {"plugins": {"votes.py": "1f", "sunder.yaml": "2e"}, "project": {"file": "sunder.yaml"}}
    page = render(
        parse(""), sample_runs.results(), {}, title="t", command=f"sunder run {flags}", environment=used
    )
    assert re.findall(r"with your copy of ([^);]*)", page) == (["votes.py"] if ".py" not in flags else [])
