"""If a release does not start after an upgrade, the verdict names the upgrade and quotes the log."""

from sunder.checkers.running import run_checker
from sunder.history.op import Header
from sunder.history.text import parse

AFTER = "does not answer (port 8000 is closed); its log says: unknown format 7, version 2.0"

HISTORY = """
0 invoke put 1 key=x
0 ok     put 1 key=x
nemesis invoke restart {"fault":"restart","nodes":["n1"],"upgraded":true,"version":"2.0"} family=kill heal=true
nemesis ok     restart {"verified":false,"after":{"n1":"AFTER"}} family=kill heal=true
probe invoke absent
probe ok     absent {"n1":"closed"}
reader invoke get key=x final=true
reader fail   get key=x error=refused
""".replace("AFTER", AFTER.replace(" ", "\\u0020"))


def test_an_unavailable_key_names_the_upgrade_and_the_log() -> None:
    [found] = run_checker("availability", parse(HISTORY, Header(guarantees={"availability": True}))).anomalies
    assert "; n1 did not start after its upgrade to 2.0 at " in found.message
    assert found.message.endswith(", and its log says: unknown format 7")
