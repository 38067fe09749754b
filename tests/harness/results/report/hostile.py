"""A report full of values that try to inject markup: tags, attributes, comments, control characters, lone surrogates."""

import sample_runs

from sunder.checkers.verdict import Anomaly, Edge, Valid, Verdict
from sunder.harness.results.report.page import render
from sunder.history.history import History
from sunder.history.op import Header, Op

HOSTILE = [
    "</script><script>alert(1)</script>",
    "<img src=x onerror=alert(1)>",
    '"><svg onload=alert(1)>',
    "<!-- <script>",
    "]]>\x00\x1b[31m\u202e\ud800",
]


def page() -> str:
    """A run in which every value from outside is hostile."""
    ops: list[Op] = [Op("nemesis", "info", "phase", None, HOSTILE[0])]
    for i, evil in enumerate(HOSTILE):
        ops += [
            Op(i, "invoke", "put", evil, evil, node=evil, meta={evil: evil}),
            Op(i, "fail", "put", evil, evil, evil, evil),
            Op("probe", "invoke", "hints", node=evil),
            Op("probe", "ok", "hints", None, [[evil, evil, [evil]]], evil),
            Op(
                "nemesis",
                "invoke",
                "partition",
                None,
                {"fault": "partition", "shape": evil, "blocked": [[evil, "b"]]},
            ),
            Op(
                "nemesis",
                "ok",
                "partition",
                None,
                {"verified": True, "mechanism": evil, "before": {evil: evil}},
            ),
            Op("nemesis", "invoke", evil, None, evil),
            Op("nemesis", "fail", evil, None, evil, evil),
        ]
    history = History(
        Header(
            name=HOSTILE[0],
            nodes=tuple(HOSTILE),
            config={e: e for e in HOSTILE},
            mechanisms={"kill": HOSTILE[0]},
        ),
        ops,
        torn=HOSTILE[0],
    )
    verdicts = [
        Verdict(
            checker="lost_writes",
            valid=Valid.INVALID,
            reason=evil,
            anomalies=(
                Anomaly(
                    kind=evil, key=evil, message=evil, witness=(1, 3), why=(evil,), edges=(Edge(1, 3, evil),)
                ),
            ),
            evidence={evil: [evil, {evil: evil}], "rows": [{evil: evil}], "trace": f"{evil}\n{evil}"},
        )
        for evil in HOSTILE
    ]
    logs = {evil: f"0.0 {evil}\n2026-01-01T00:00:00Z {evil}" for evil in HOSTILE}
    return render(
        history,
        sample_runs.results(*verdicts),
        logs,
        title=HOSTILE[0],
        command=HOSTILE[0],
        environment={HOSTILE[0]: HOSTILE},
    )
