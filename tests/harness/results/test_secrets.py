"""No file or message has a secret, and a run still repeats when its secrets are given again. All of them are made up."""

import base64
import gzip
import io
import re
import shutil
import sqlite3
import tarfile
import zipfile
import zlib
from contextlib import closing, suppress

import pytest
from commands import TESTS, python
from waiting import wait_for

from sunder.harness.common import masking
from sunder.harness.core import private_folder

MARK = b"zq9"
"""Each part of each secret has these letters, so that no quoting hides it from the test."""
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
    pattern = re.compile(rb".{0,40}%s(?:-|[a-d]\b).{0,20}" % MARK)
    files = [file for path in paths for file in (path, *path.rglob("*")) if file.is_file()]
    texts = ((file, text) for file in files for text in (bytes(file), *read_all(file)) if MARK in text)
    return {file.name: found[0] for file, text in texts if (found := pattern.search(text))}


@pytest.mark.nightly
def test_no_file_or_message_has_a_secret_and_the_run_repeats_when_it_is_given_again(tmp_path):
    shutil.copytree(TESTS / "harness/campaign/tiny_c", tmp_path, dirs_exist_ok=True)
    (tmp_path / "sunder.yaml").write_text(PROJECT)
    (tmp_path / "prod.env").write_text("ADMIN_PASSWORD=zq9-from-file\n")
    (tmp_path / "client.py").write_text((tmp_path / "client.py").read_text() + CHATTY)

    def sunder(*words, code):
        done = python("-m", "sunder", *words, at=tmp_path, CLIENT_SECRET="zq9-of-shell")
        assert done.returncode == code and MARK.decode() not in done.stdout + done.stderr, done
        return done.stdout + done.stderr

    sunder("campaign", OPTION, "--workers=1", code=1)
    run = (tmp_path / "runs/tiny/latest").resolve()
    log = (run / "nodes/n1.log").read_text()
    assert "MASKED postgres://me:MASKED@db/x MASKED MASKED\n256 postgres\n" in log
    assert b"denied: 'MASKED' MASKED" in gzip.decompress((run / "history.jsonl.gz").read_bytes())
    assert "DB_USER: postgres\n  DB_PASSWORD: MASKED\n" in (run / "client/sunder.yaml.txt").read_text()

    assert "option api_token, which is secret: give its value with --option api_token=" in sunder(
        "replay", run, code=254
    )
    assert "give it again" in sunder("replay", run, "--option=api_token=MASKED", code=254)
    assert "byte for byte" in sunder("replay", run, OPTION, code=0)
    sunder("report", run, "--pcap", "runs/traffic.pcap", code=0)
    sunder("capsule", run, "-o", "runs/run.sunder", code=0)

    assert not [name for name in zipfile.ZipFile(tmp_path / "runs/run.sunder").namelist() if ".env" in name]
    assert find_leaks(tmp_path / "runs") == {}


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
