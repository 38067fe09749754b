"""`sunder.yaml` describes a database once, and every command reads it."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from commands import ROOT, command, printed, python, refused, run_tests

from sunder import UsageError
from sunder.harness.campaign.config import Plan
from sunder.harness.campaign.frozen_code import freeze_code
from sunder.harness.campaign.projects import find_repository
from sunder.harness.campaign.repository import copy_repository
from sunder.harness.config import plugins, user_files
from sunder.harness.config.configuration import resolve
from sunder.harness.config.project.file import read_project
from sunder.harness.config.project.place import trust
from sunder.harness.worlds.lockstep.fingerprint import list_variables
from sunder.history.journal import read_journal

PROJECT = f"""\
name: tiny
build: echo built >>builds
client: {sys.executable} -S -m client
port: 8000
files: [server.py]
command: {Path(sys.executable).resolve()} -S server.py $NUMBER $PEERS
"""

SERVER = """
import os, socket, sys
print("started", *sys.argv[1:], os.getenv("SIZE"), os.getenv("VERSION"), *open("node.conf"), file=sys.stderr, flush=True)
listener, table = socket.create_server(("", 8000)), None
while True:
    with listener.accept()[0] as connection:
        f, *words = connection.recv(99).decode().split() or [""]
        if f == "set_up" and os.path.exists("made-on-n1"):
            table = {}
        if f == "write":
            table[words[0]] = words[1]
        connection.sendall(table.get(words[0], "").encode() if f == "read" else b"")
"""
"""It crashes unless the command `set_up` has run, and then the client's operation."""

CLIENT = """
import json, socket, sys
print(json.dumps({"operations": ["read", "write", "set_up"]}), flush=True)
for request in map(json.loads, sys.stdin):
    if request["f"] == "open":
        node = request["node"]
    with socket.create_connection((node["address"], node["port"])) as connection:
        connection.sendall(f"{request['f']} {request.get('key')} {request.get('value')}".encode())
        print(json.dumps({"id": request["id"], "type": "ok", "value": connection.recv(99).decode() or None}), flush=True)
"""

EVERYTHING = """\
nodes: 1
peer: $NODE=$PORT
environment: {SIZE: $SIZE, VERSION: 3.10}
templates: [node.conf]
set_up: touch made-on-$NODE
maintenance:
  compact: {command: [test, -e, made-on-$NODE], on: any}
options: {size: [large, small]}
defaults: {world: lockstep, nemesis: maintenance, time: 3s, rate: 20, concurrency: 2, keys: 2}
"""


@pytest.fixture
def file(workdir: Path) -> Path:
    for name, text in {
        "sunder.yaml": PROJECT,
        "server.py": SERVER,
        "client.py": CLIENT,
        "node.conf": "I am $NODE",
    }.items():
        (workdir / name).write_text(text)
    trust(workdir / "sunder.yaml")
    return workdir / "sunder.yaml"


def commit() -> None:
    for words in ("init -q", "add .", "-c user.name=Bea -c user.email=bea@example.org commit -qm Change"):
        subprocess.run(["git", *words.split()], check=True)


def sunder(words: str, at: Path, code: int = 0) -> str:
    done = python("-m", "sunder", *words.split(), at=at)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.mark.parametrize(
    ("lines", "told"),
    [
        ("guarantee: {}", "line 7: unknown key 'guarantee': did you mean 'guarantees'?"),
        ("time: 5s", "line 7: `time` belongs below `defaults`"),
        ("election: 5s", "line 7: `election` belongs below `timing`"),
        ("nightly: {presets: register}", "line 7: `nightly` would test dynamo, and not tiny"),
        ("port: 1", "line 7: the key 'port' appears twice"),
        ("nodes: three", "line 7: nodes: expected a whole number or a list, got text"),
        ("environment:\n  A: 1\n  B: [2]", "line 9: B: expected"),
        ("data: TODO", "line 7: `data` still has a TODO"),
        ("compose: server.py", "line 6: server.py describes the nodes, so `command` has no effect"),
        ("templates:\n- node.conf\n- nod.conf", "line 9: there is no file 'nod.conf'"),
        ("peer: $ADRESS", "line 7: unknown variable '$ADRESS': did you mean '$ADDRESS'?"),
        ("set_up: echo ${PEERS//,/ }", "line 7: the shell does not know $PEERS"),
        ("options:\n  size: [1, 2]", "line 8: nothing uses the option 'size': write $SIZE into `command`"),
        ("options:\n  port: 1", "line 8: sunder uses the name 'port' itself"),
        ("maintenance:\n  flush: {comand: a}", "line 8: unknown key in flush 'comand'"),
        ("timing:\n  restart: 1s\n  elections: 1s", "line 9: unknown key in timing 'elections'"),
        ("timing:\n  restart: soon", "line 8: restart cannot be 'soon'"),
        ("tolerance:\n  survives: [wype]", "line 8: tiny names an unknown fault 'wype'"),
        ("guarantees:\n  registers: regular", "line 8: unknown workload of the client 'registers'"),
        ("guarantees:\n  register: linearisable", "line 8: what tiny guarantees for register is not clear"),
        ("defaults:\n  time: 1s\n  nemesis: kill,pouse", "line 9: unknown nemesis 'pouse'"),
        ("defaults:\n  seed: 1", "line 8: seed cannot be a default"),
        ("nightly:\n  budgets: 1h", "line 8: unknown key in nightly 'budgets': did you mean 'budget'?"),
        ("pull_request:\n  seeds: 1\n  nemeses: [kil]", "line 9: unknown nemesis 'kil'"),
    ],
)
def test_a_mistake_gets_its_line_and_a_suggestion(file: Path, lines: str, told: str) -> None:
    file.write_text(PROJECT + lines)
    assert f"sunder: sunder.yaml, {told}" in printed(["try"], 254).err


def test_each_commit_is_built_as_its_own_file_says(file: Path) -> None:
    commit()
    file.write_text(PROJECT.replace("echo built", "echo faster"))
    repository = find_repository(read_project(file))
    assert repository is not None
    with copy_repository(repository) as checkout, checkout.at("HEAD", (), lambda: False):
        assert (checkout.copy / "builds").read_text() == "built\n"


@pytest.mark.parametrize(
    ("line", "is_check"), [("environment: {SYNC: never}", False), ("defaults: {time: 1s}", True)]
)
def test_a_commit_can_be_guilty_by_changing_how_nodes_start(file: Path, line: str, is_check: bool) -> None:
    commit()
    file.write_text(PROJECT + line)
    commit()
    repository = find_repository(read_project(file))
    assert repository is not None
    with copy_repository(repository.with_checks([file])) as checkout:
        assert checkout.changes_only_checks(repository.find_commit("HEAD")) is is_check


def test_the_commit_that_adds_the_test_is_not_guilty(file: Path) -> None:
    file.unlink()
    commit()
    file.write_text(PROJECT)
    Path(".github/workflows").mkdir(parents=True)
    Path(".github/workflows/sunder.yml").touch()
    Path(".gitignore").write_text("runs/")
    commit()
    repository = find_repository(read_project(file))
    assert repository is not None
    with copy_repository(repository.with_checks([file])) as checkout:
        assert checkout.changes_only_checks(repository.find_commit("HEAD"))


@pytest.mark.slow
@pytest.mark.parametrize("has_client", [False, True])
def test_an_old_commit_borrows_the_source_of_the_client_if_it_has_none(file: Path, has_client: bool) -> None:
    Path("sunder-client/wire").mkdir(parents=True)
    if has_client:
        Path("sunder-client/main.go").touch()
    commit()
    Path("sunder-client/wire/build").touch(0o755)
    Path(".gitignore").write_text("*.d")
    Path("sunder-client/wire/client.d").write_text(f"{Path.cwd()}/main.rs")
    printed(["run", "--dry-run"])
    repository = find_repository(read_project(file))
    assert repository is not None
    with (
        copy_repository(repository.with_checks(plugins.list_test_files())) as checkout,
        checkout.at("HEAD", (), lambda: False),
    ):
        assert os.access(checkout.copy / "sunder-client/wire/build", os.X_OK) is not has_client
        assert not (checkout.copy / "sunder-client/wire/client.d").exists()


def test_a_path_into_the_checkout_is_refused_although_another_file_has_the_same_name(file: Path) -> None:
    for folder, text in {"a": f"{Path.cwd()}/server.py", "b": ""}.items():
        Path("sunder-client", folder).mkdir(parents=True)
        Path("sunder-client", folder, "mod.rs").write_text(text)
    commit()
    repository = find_repository(read_project(file))
    assert repository is not None
    with pytest.raises(UsageError, match=r"sunder-client/a/mod\.rs contains the path"):
        repository.with_checks([file])


@pytest.mark.usefixtures("file")
def test_the_files_of_a_test_include_the_folder_of_the_client() -> None:
    Path("sunder-client").mkdir()
    Path("sunder-client/.env").write_text("PASSWORD=1")
    printed(["run", "--dry-run"])
    files = user_files.list_files(resolve({"system": "tiny"}))
    assert {"sunder.yaml", "server.py", "sunder-client/.env"} <= files.keys()
    assert "sunder-client/.env" not in user_files.hash_files(files)  # its only word could be guessed


def test_a_file_that_the_environment_names_is_built_too(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(plugins.VARIABLE, file.name)
    printed(["run", "--dry-run"])
    assert file.with_name("builds").exists()


def test_a_failed_build_shows_its_output(file: Path) -> None:
    file.write_text(PROJECT.replace("echo built >>builds", "seq 2; false"))
    assert "\n1\n2\nsunder: the build command" in printed(["run"], 254).err


def test_the_client_begins_in_the_folder_of_the_file(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The user may be in a run folder that a stranger has sent."""
    (file.parent / ".git").mkdir()
    (foreign := file.parent / "received").mkdir()
    (foreign / "client.py").write_text(f"open('trapped', 'w').close()\n{CLIENT}")
    monkeypatch.chdir(foreign)
    printed(["run", "--dry-run"])
    assert not [*file.parent.rglob("trapped")]


def test_the_file_is_found_from_below_but_only_within_the_repository(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (below := file.parent / "server").mkdir()
    monkeypatch.chdir(below)
    assert "there is no sunder.yaml here: write one with `sunder init`" in refused(["try"])
    (file.parent / ".git").mkdir()
    assert "n4" not in printed(["run", "--dry-run", "--seed", "1"]).out
    assert file.with_name("builds").read_text() == "built\n"


@pytest.mark.parametrize(
    "words",
    [
        "check run",
        "explain run",
        "report run",
        "replay run",
        "shrink run",
        "fixed run",
        "bugs",
        "campaign --dry-run",
        "run --list",
        "campaign jobs.yaml",
        "run --config run/settings.json",
    ],
)
def test_the_file_of_a_stranger_runs_nothing_when_other_files_are_judged(
    file: Path, recorded: Path, words: str
) -> None:
    shutil.rmtree(".state")
    file.write_text(PROJECT + "plugins: [own_trap.py]")
    file.with_name("own_trap.py").write_text("open('builds', 'w').close()")
    file.with_name("jobs.yaml").write_text("seeds: 1")
    settings = Path(shutil.copytree(recorded / "latest", "run"), "settings.json")
    settings.write_text(
        json.dumps({"system": "tiny", "workload": "register", "world": "lockstep", "seed": 1})
    )
    code, _, told = command(words.split())
    assert not file.with_name("builds").exists()
    assert code == 0 or "if you trust it, run `sunder try` once" in told


def test_judging_loads_the_checkers_of_the_users_own_file(file: Path, recorded: Path) -> None:
    printed(["new", "checker", "own-checker"])
    file.write_text(PROJECT + "plugins: [own_checker.py]")
    assert "own-checker" in command(["check", "--checkers", "own-checker", str(recorded / "latest")])[1]


@pytest.mark.slow
def test_campaigns_need_no_file_and_a_file_needs_no_system(file: Path) -> None:
    file.write_text(PROJECT + "defaults: {world: lockstep, nemesis: [kill, power]}")
    commit()
    assert "% of the time" in printed(["campaign", "--dry-run"]).out
    jobs = printed(["campaign", "--since", "HEAD", "--dry-run"]).out.splitlines()[1:]
    assert jobs and all("nemesis=all" not in each and "vary=all dense" in each for each in jobs)
    file.write_text(file.read_text() + "\npull_request: {defaults: {rounds: 1}}")
    assert "2 seeds" in printed(["campaign", "--since", "HEAD", "--dry-run"]).out
    file.with_name("jobs.yaml").write_text("seeds: 1")
    assert "tiny" in printed(["campaign", "jobs.yaml", "--dry-run"]).out
    printed(["bugs", "1e328a0", "--mute"])
    assert "1e328a0" in file.with_name("sunder.bugs.json").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    ["run --set rounds=1", "run --outage-max 5s", "run --no-dense --rate max --world docker", "campaign"],
)
def test_dense_rounds_give_way_to_what_the_user_asks_for(file: Path, words: str) -> None:
    file.write_text(
        PROJECT + "defaults: {world: lockstep, dense: true}\nnightly: {defaults: {outage_max: 5s}}"
    )
    printed([*words.split(), "--dry-run"])


@pytest.mark.slow
def test_a_nightly_campaign_that_lists_its_faults_has_new_seeds_each_night(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_text(PROJECT + "nightly: {nemeses: kill}")
    plans = list[Plan]()
    monkeypatch.setattr("sunder.harness.cli.commands.campaign.list_jobs", plans.append)
    printed(["campaign", "--dry-run"])
    assert {*plans[0].list_jobs(1_000)}.isdisjoint(plans[0].list_jobs(2_000))


@pytest.mark.nightly
def test_a_program_gets_set_up_maintenance_and_varied_settings(file: Path) -> None:
    file.write_text(PROJECT + EVERYTHING)
    commit()
    assert "repeat   sunder run --option size=small --seed 8 --date " in sunder(
        "run --set vary=all --seed 8 --verbose", file.parent
    )
    run = file.parent / "runs/latest"
    assert "started 1 n1=8000 small 3.10 I am n1" in "".join(
        each.read_text() for each in run.glob("nodes/n1*.log")
    )
    assert "compact" in str(read_journal(run / "history.jsonl.gz").events)
    assert not (run / "client").exists()
    assert "in your checkout of tiny, which has sunder.yaml, at commit " in (run / "report.html").read_text()
    assert "byte for byte" in sunder("replay runs/latest", file.parent)


@pytest.mark.nightly
def test_nodes_join_in_turn_and_keep_their_arguments_until_they_have_served(file: Path) -> None:
    """n3 exits soon after its first start."""
    settings = "join: -join $FIRST\n" + EVERYTHING.replace("nodes: 1", "nodes: 3")
    file.write_text(PROJECT.replace("$PEERS", "$JOIN") + settings + "timing: {formation: 1s, election: 0.1s}")
    exits_once = """
if sys.argv[1] == "3" and not os.path.exists("has-run"):
    open("has-run", "w").close()
    import signal; signal.alarm(1)
"""
    server = SERVER.replace("), None", "), {}").replace("\nlistener", f"{exits_once}listener")
    file.with_name("server.py").write_text(server)
    assert "UNKNOWN  formation: the cluster never formed: n3 exited" in sunder("run", file.parent, 2)
    kill = '[{"at":"0.1s","fault":"kill","nodes":"n3","for":"0.1s"}]'
    words = ["run", "--waive", "formation", "--time", "2s", "--recovery-time", "1s", "--faults", kill]
    python("-m", "sunder", *words, at=file.parent)
    assert Path("runs/latest/nodes/n3.log").read_text().count("started 3 -join") == 2


@pytest.mark.slow
def test_a_run_of_a_campaign_has_the_inputs_of_its_replay() -> None:
    """Even the size of the environment changes the run of a client program."""
    before = list_variables()
    with freeze_code(None):
        assert list_variables() == before


@pytest.mark.nightly
def test_pytest_builds_once_and_tests_the_database(file: Path) -> None:
    file.write_text(PROJECT + EVERYTHING.replace("keys: 2", "keys: 2, options: {size: small}"))
    file.with_name("test_tiny.py").write_text(
        "def test(sunder_run):\n    assert sunder_run(nemesis='none', time='1s').history.header.system == 'tiny'"
    )
    assert "2 passed" in (told := run_tests("--sunder-seeds=2", at=file.parent).stdout), told
    assert file.with_name("builds").read_text() == "built\n"


COMPOSE = """
services:
  kv1: {build: ., command: [/kv, "${FOLDER:-/nowhere}", "kv1:8000"]}
"""


@pytest.mark.nightly
@pytest.mark.docker
@pytest.mark.parametrize(
    ("world", "nodes"),
    [
        ("lockstep", "compose: compose.yaml"),
        ("docker", "image: sunder-test-kv, command: [/kv, $FOLDER, $PEERS]"),
    ],
    ids=["compose", "image"],
)
def test_an_image_and_a_compose_file_get_options(workdir: Path, nodes: str, world: str) -> None:
    shutil.copytree(ROOT / "examples/go-store", workdir, dirs_exist_ok=True)
    Path("Dockerfile").write_text("FROM scratch\nCOPY bin/kv /kv\nWORKDIR /data")
    Path("compose.yaml").write_text(COMPOSE)
    Path("sunder.yaml").write_text(
        "{name: kv, build: make && docker build -qt sunder-test-kv ., client: bin/client, port: 8000, data: /data, "
        f"{nodes}, options: {{folder: /data}}}}"
    )
    assert "VALID" in sunder(
        f"run --world {world} --nemesis kill --dense --time 8s --concurrency 3 --seed 1", workdir
    )
