"""No file or message has a secret, and a run still repeats when its secrets are given again. All of them are made up."""

import base64
import gzip
import io
import json
import re
import shutil
import sqlite3
import tarfile
import zipfile
import zlib
from contextlib import closing, suppress
from pathlib import Path

import pytest
from commands import TESTS, python, refused, run_tests
from containers import needs_compose, node_image
from tiny_projects import KILLS, POWER_LOSSES, Project
from waiting import wait_for

from sunder.harness.campaign import saved_secrets
from sunder.harness.campaign.hashes import hash_options
from sunder.harness.campaign.job import Job
from sunder.harness.campaign.log import open_log
from sunder.harness.campaign.records import Outcome
from sunder.harness.campaign.repository import Repository, copy_repository
from sunder.harness.common import masking
from sunder.harness.common.build_command import BuildFailed, run_build
from sunder.harness.config.settings import Settings
from sunder.harness.core import private_folder
from sunder.harness.core.monitoring import samples
from sunder.harness.results import run_folder

MARK = b"zq9"
"""Each part of each secret has these letters, so that no quoting hides it from the test."""
LEAK = re.compile(rb"%s(?:-|[a-d]\b).{0,20}" % MARK)
OPTION = "--option=api_token=zq9a'zq9b\"zq9c&<zq9d>"

PROJECT = """\
name: tiny
build: cat prod.env; cc -O1 -DFORGETS=7 -o server server.c
client: client.py
files: [server, prod.env]
command: . ./prod.env; echo "$$TOKEN $$DB_URL $$LICENCE $$ADMIN_PASSWORD"; echo "$$NUM_TOKENS $$DB_USER" | tee $DATA/x; exec ./server $DATA
environment:
  TOKEN: $API_TOKEN
  DB_URL: postgres://me:zq9-in-url@db/x
  LICENCE: zq9-declared
  DB_USER: postgres
  DB_PASSWORD: postgres
  NUM_TOKENS: 256
options: {api_token: none}
secrets: [LICENCE]
port: 8000
nodes: 1
timing: {election: 100ms}
defaults: {world: lockstep, time: 1s, rate: 50, nemesis: none}
nightly: {seeds: 1, shrink: false}
"""

CHATTY = """
    def write(self, key, value):
        self.ask(f"{key} {value} {os.environ['CLIENT_SECRET']} {self.api_token}")
        if value % 5 == 0:
            raise ConnectionResetError(f"denied: {self.api_token!r} {os.environ['CLIENT_SECRET']}")

import os
"""

COMPOSED = """\
name: tiny
build: cc -static -O1 -DFORGETS=7 -o server server.c talk.c
client: client.py
compose: compose.yaml
options: {api_token: none}
secrets: [LICENCE]
port: 8000
timing: {election: 100ms}
defaults: {time: 1s, rate: 50, keys: 2, nemesis: none}
"""
COMPOSE = """\
name: sunder-test-secrets
services:
  db:
    build: .
    command: [/server, /]
    env_file: db.env
    environment:
      DB_PASSWORD: zq9-in-compose
      SOURCE: redis://me:zq9-in-url@db
      LICENCE: zq9-declared
      TOKEN: ${API_TOKEN}
      ADMIN_PASSWORD: ${VOUCHER}
      PEER_SECRET: ${PEER_SECRET}
      MODE: ${MODE}
      NUM_TOKENS: 256
      AUTH: none
"""
COMPOSE_FLAG = "--compose=compose.yaml"
TALK = r"""
#include <stdio.h>
#include <string.h>
__attribute__((constructor)) void talk(int argc, char **argv, char **each) {
  for (; *each; each++) dprintf(1, "%.*s is %s\n", (int)strcspn(*each, "="), *each, strchr(*each, '=') + 1);
}
"""

HISTORY = b"""{"name":"test","workload":"register","nodes":["n1"]}
{"index":1,"type":"invoke","f":"write","key":"k1","value":1,"node":"n1","time":100000}
{"index":2,"type":"ok","f":"read","key":"k1","value":"1","meta":{"password":1}}
"""


def unpack(content):
    """Yields the content, and all that is packed into it."""
    yield content
    if content.startswith(b"\x1f\x8b"):
        yield from unpack(gzip.decompress(content))
    elif content.startswith(b"PK"):
        with zipfile.ZipFile(io.BytesIO(content)) as archive:
            for name in archive.namelist():
                yield from (name.encode(), *unpack(archive.read(name)))
    elif content[257:262] == b"ustar":
        with tarfile.open(fileobj=io.BytesIO(content)) as archive:
            for member in filter(tarfile.TarInfo.isfile, archive):
                yield from unpack(archive.extractfile(member).read())
    for packed in re.findall(rb'id="data">([^<]+)', content):
        yield zlib.decompress(base64.b64decode(packed))


def read_all(file):
    if file.suffix != ".sqlite":
        yield from unpack(file.read_bytes())
        return
    yield file.read_bytes()
    with closing(sqlite3.connect(file)) as connection:
        for (table,) in connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall():
            for cell in (cell for row in connection.execute(f"SELECT * FROM {table}") for cell in row):
                with suppress(TypeError, zlib.error):
                    yield zlib.decompress(cell)


def find_leaks(*paths):
    files = [file for path in paths for file in (path, *path.rglob("*")) if file.is_file()]
    texts = ((file, text) for file in files for text in (bytes(file), *read_all(file)) if MARK in text)
    return {file.name: found[0] for file, text in texts if (found := LEAK.search(text))}


def make_project(folder, project):
    """Returns a function that runs a command there, and checks its exit code and that it prints no secret."""
    shutil.copytree(TESTS / "harness/campaign/tiny_c", folder, dirs_exist_ok=True)
    (folder / "sunder.yaml").write_text(project)
    (folder / "client.py").write_text((folder / "client.py").read_text() + CHATTY)

    def sunder(*words, code, **variables):
        done = python("-m", "sunder", *words, at=folder, CLIENT_SECRET="zq9-of-shell", **variables)
        assert done.returncode == code and not LEAK.search((done.stdout + done.stderr).encode()), done
        return " ".join((done.stdout + done.stderr).split())

    return sunder


@pytest.mark.nightly
def test_no_file_or_message_has_a_secret_and_the_run_repeats_when_it_is_given_again(tmp_path, webhook):
    sunder, (address, bodies) = make_project(tmp_path, PROJECT), webhook
    (tmp_path / "prod.env").write_text("ADMIN_PASSWORD=zq9-from-file\n")

    sunder("campaign", OPTION, "--workers=1", f"--webhook={address}", code=1)
    assert "api_token=MASKED" in str(bodies) and not LEAK.search(str(bodies).encode())
    run = (tmp_path / "runs/tiny/latest").resolve()
    log = (run / "nodes/n1.log").read_text()
    assert "MASKED postgres://me:MASKED@db/x MASKED MASKED\n256 postgres\n" in log
    assert b"denied: 'MASKED' MASKED" in gzip.decompress((run / "history.jsonl.gz").read_bytes())

    assert "is secret: give its value with --option api_token=" in sunder("replay", run, code=254)
    assert "give it again" in sunder("replay", run, "--option=api_token=MASKED", code=254)
    assert "byte for byte" in sunder("replay", run, OPTION, code=0)
    sunder("report", run, "--pcap", "runs/traffic.pcap", code=0)
    sunder("capsule", run, "-o", "runs/run.sunder", code=0)
    assert not [name for name in zipfile.ZipFile(tmp_path / "runs/run.sunder").namelist() if ".env" in name]
    assert find_leaks(tmp_path / "runs") == {}

    (run / "client").mkdir()  # earlier releases have kept masked copies there
    (tmp_path / "sunder.yaml").write_text(PROJECT.replace("zq9-in-url", "MASKED"))
    assert "sunder.yaml, line 8, has MASKED in the place" in sunder("replay", run, OPTION, code=254)


@pytest.mark.nightly
def test_rotated_secrets_keep_the_build_its_entries_and_their_mutes(tmp_path):
    sunder = make_project(tmp_path, PROJECT)
    (tmp_path / "prod.env").write_text("ADMIN_PASSWORD=zq9-from-file\n")
    sunder("campaign", OPTION, "--workers=1", code=1)
    before = sunder("bugs", code=0)

    (tmp_path / "prod.env").write_text("ADMIN_PASSWORD=zq9-rotated-in-file\n")
    (tmp_path / "sunder.yaml").write_text(PROJECT.replace("zq9-", "zq9-rotated-"))
    rotated = "--option=api_token=zq9-rotated"
    assert "changed" not in sunder("campaign", rotated, "--workers=1", "--resume", code=1)
    assert sunder("bugs", code=0) == before

    entries = json.loads((tmp_path / "runs/tiny/summary.json").read_text())["bugs"]
    sunder("bugs", *(each["id"] for each in entries), "--mute", code=0)
    assert "muted" in sunder("campaign", "--option=api_token=zq9-third", "--workers=1", code=2)
    assert find_leaks(tmp_path / "runs", *tmp_path.glob("*.bugs.json")) == {}


@pytest.mark.nightly
def test_a_bug_is_shrunk_traced_and_fixed_while_its_secret_is_rotated(tmp_path):
    project = Project(tmp_path, "tiny", "", POWER_LOSSES)
    store = project.folder / "store.py"
    option = 'licence = sunder.option("unlocks it", "", secret=True)\n    threads ='
    check = 'assert self.licence.startswith("zq9")\n        runtime.log(self.licence)\n        return Server('
    store.write_text(store.read_text().replace("threads =", option).replace("return Server(", check))
    project.commit("Need a licence")
    guilty = project.commit("Write faster", "no-sync")
    said = project.campaign("--option=licence=zq9-one", code=1).said
    [bug] = project.entries
    assert bug["commit"]["id"] == guilty

    small = (project.results / bug["report"]).parent
    [test] = small.glob("test_*.py")
    asked, failed = (
        run_tests(test, at=project.folder, **project.variables, **more).stdout
        for more in ({}, {"SUNDER_OPTIONS": "licence=zq9-two"})
    )
    assert "set the variable SUNDER_OPTIONS to licence=VALUE" in asked and "Lost write" in failed
    for name in ("replay", "shrink", "fixed"):
        assert "--option licence=VALUE" in project.sunder(name, str(small), code=254).said
    assert "--option licence=VALUE" in project.sunder("explain", str(small)).said
    said += project.sunder("explain", str(small), "--option=licence=zq9-two").said
    assert "no experiment could run" not in said

    project.configure(nightly=KILLS)
    project.commit("Test only kills")
    said += project.campaign("--option=licence=zq9-two", code=1).said
    assert "Its small run still fails" in said and [each["id"] for each in project.entries] == [bug["id"]]
    project.commit("Sync again", "")
    words = "fixed", str(small), "--before", guilty, "--variations=3", "--option=licence=zq9-three"
    said += project.sunder(*words, code=0).said
    assert "is closed" in said and not LEAK.search((said + failed).encode())
    assert find_leaks(project.folder / "runs") == {}


@pytest.mark.docker
@pytest.mark.nightly
@needs_compose
@pytest.mark.parametrize("world", ["docker", "lockstep"])
def test_no_secret_of_a_compose_project_is_written(tmp_path, world):
    sunder = make_project(tmp_path, COMPOSED)
    files = {"compose.yaml": COMPOSE, "Dockerfile": "FROM scratch\nCOPY server /\n", "talk.c": TALK}
    files |= {
        ".env": "VOUCHER='zq9-of dot env'\r\nMODE=careful\r\n",
        "db.env": "ROOT_TOKEN=zq9-of-env-file\n",
    }
    for name, content in files.items():
        (tmp_path / name).write_text(content)
    server = tmp_path / "server.c"  # only one key is lost, so a replay in real time fails in the same way
    server.write_text(
        server.read_text().replace("++reads % (FORGETS + !FORGETS) == 0", '!strcmp(row.key, "k1")')
    )
    node_image()
    shell = {"PEER_SECRET": "zq9-interpolated"}

    said = sunder("run", OPTION, f"--world={world}", code=1, **shell)
    run = (tmp_path / "runs/latest").resolve()
    lines = (run / "nodes/db.log").read_text()
    for name in ("DB_PASSWORD", "TOKEN", "ADMIN_PASSWORD", "ROOT_TOKEN", "PEER_SECRET", "LICENCE"):
        assert f"{name} is MASKED\n" in lines
    for line in ("MODE is careful", "NUM_TOKENS is 256", "AUTH is none", "is redis://me:MASKED@db"):
        assert f"{line}\n" in lines
    assert "sunder-private" not in said

    assert "the variable PEER_SECRET is secret" in sunder("replay", run, OPTION, COMPOSE_FLAG, code=254)
    sunder("replay", run, OPTION, COMPOSE_FLAG, code=0, **shell)
    sunder("capsule", run, "-o", "runs/run.sunder", code=0)
    assert find_leaks(tmp_path / "runs") == {}


def test_the_log_has_masks_and_a_campaign_puts_the_given_values_back(tmp_path):
    old, new = (Settings(options=(("api_token", each), ("tokens", 256))) for each in ("zq9-old", "zq9-new"))
    masking.add_variables(dict(old.options))
    with open_log(tmp_path) as log:
        log.begin(Job(settings=old))
        log.append(Outcome(configuration="", settings=old, verdict=None, message="zq9-old!"))
    assert find_leaks(tmp_path) == {}

    masking.forget()
    masking.add_variables(dict(new.options))
    with open_log(tmp_path) as log:
        (outcome,) = saved_secrets.restore(log.records, [new])
    assert (outcome.settings, outcome.message) == (new, "MASKED!")
    assert hash_options([old]) == hash_options([new]) != hash_options([Settings(options=(("tokens", 1),))])


@pytest.mark.parametrize("secret", ["1", "test", "k1", "ok", "invoke", "value", "n1", "100000", "register"])
def test_a_password_that_occurs_in_a_history_changes_nothing_there(secret):
    history = HISTORY
    assert secret.encode() in history
    masking.add_variables({"PASSWORD": secret})
    assert masking.has_secrets() and masking.mask(history) == history


def test_a_secret_of_the_shell_is_masked_in_messages_and_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DEPLOY_TOKEN", "zq9-of-shell")
    assert "'MASKED'" in refused(["run", "--workload", "zq9-of-shell"])
    run_folder.write_file(Path("page.html"), "<b>zq9-of-shell</b>")
    assert Path("page.html").read_text() == "<b>MASKED</b>"


def test_the_secrets_in_the_code_of_a_client_are_masked(tmp_path):
    (tmp_path / "logins.py").write_text('PASSWORD = "zq9-constant"\n')
    code = """import logins
def connect(login, password, ring):
    token = ring.first_token
    login(password="zq9-keyword", url=f"redis://me:{password}@db", token=token)
"""
    (tmp_path / "with_logins.py").write_text(code)
    script = (
        "from sunder.harness.config import plugins; from sunder.harness.common.masking import mask\n"
        "plugins._import('with_logins.py', replaces=False)\n"
        "print(mask(open('with_logins.py').read() + 'zq9-constant'))"
    )
    assert python("-c", script, at=tmp_path).stdout == code.replace("zq9-keyword", "MASKED") + "MASKED\n"


def test_another_commit_is_built_with_the_env_files_that_git_ignores(tmp_path):
    project = Project(tmp_path, "tiny_c", "", {})
    (project.folder / ".env").write_text("TOKEN=zq9-of-file\n")
    with copy_repository(Repository(root=project.folder, build="grep -q TOKEN .env")) as checkout:
        with checkout.at(project.git("rev-parse", "HEAD").strip(), (), lambda: False):
            assert (checkout.copy / ".env").is_file()
        assert not (checkout.copy / ".env").exists()


def test_metrics_and_the_output_of_a_build_are_masked(tmp_path):
    (tmp_path / "prod.env").write_text("TOKEN=zq9-of-file\n")
    with pytest.raises(BuildFailed) as failed:
        run_build("cut -d= -f2 prod.env; false", tmp_path)
    assert masking.mask(str(failed.value)).endswith("\nMASKED")
    with closing(samples.Writer(file := tmp_path / samples.FILE, masking.mask)) as writer:
        writer.take(samples.Sample(0, "n1", {'info{login="zq9-of-file"}': 1}))
    assert samples.read_samples(file)[0].values == {'info{login="MASKED"}': 1}


def test_the_logs_of_a_killed_run_are_masked_already(tmp_path, monkeypatch):
    monkeypatch.setattr(private_folder, "PERIOD_SECONDS", 0.01)
    masking.add([("token", "zq9-token")])
    with private_folder.open_private_folder(tmp_path) as private:
        (private / "nodes").mkdir()
        (private / "nodes/n1.log").write_text("one zq9-token\ntwo zq9-")
        wait_for(lambda: (tmp_path / "nodes/n1.log").exists() and (tmp_path / "nodes/n1.log").read_text())
        assert (tmp_path / "nodes/n1.log").read_text() == "one MASKED\n"
        (private / "nodes/n1.log").write_text("one zq9-token\ntwo zq9-token")
    assert (tmp_path / "nodes/n1.log").read_text() == "one MASKED\ntwo MASKED"
    assert not private.exists() and find_leaks(tmp_path) == {}
