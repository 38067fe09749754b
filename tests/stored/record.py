"""Lets a release write a small sample of all that it stores: `python tests/stored/record.py VENV FOLDER`.

VENV has that release installed. FOLDER is named after it, and gets the archive `dynamo.tar.xz`.
"""

import json
import shutil
import subprocess
import sys
import tarfile
import tempfile
from contextlib import chdir
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "store"))
from node_processes import NodeProcesses

BUG = "ack-before-fsync"
CAMPAIGN = """\
workloads: [set]
nemeses: [[power]]
defaults: {time: 2s, nemesis_interval: 1s, rate: 10, nodes: 3}
seeds: 1..1
"""
LARGE = "*.html", "metrics.jsonl", "bug.sunder", ".lock"


def record(venv: Path) -> None:
    """Fills the working directory with a green run, a campaign whose only bug is muted, a capsule and a node's data."""

    def sunder(*words: object, codes: tuple[int, ...] = (0,)) -> None:
        done = subprocess.run([venv / "bin" / "sunder", *map(str, words)], check=False)
        assert done.returncode in codes, words

    sunder(
        "run",
        "--workload",
        "register",
        "--nemesis",
        "kill",
        "--time",
        "1s",
        "--rate",
        10,
        "--nodes",
        3,
        "--seed",
        1,
    )
    Path("nightly.yaml").write_text(CAMPAIGN)
    sunder("campaign", "nightly.yaml", "--workers", 1, "--plant", BUG, codes=(1,))
    (link := Path("runs/nightly")).symlink_to(f"nightly-with-{BUG}")  # early releases look for it only there
    [bug] = json.loads(Path("runs/nightly/summary.json").read_text())["bugs"]
    sunder("bugs", "nightly.yaml", bug["id"], "--mute", "--assign", "storage")
    link.unlink()
    small = Path(f"{link}-with-{BUG}", bug["report"]).parent
    sunder("explain", small, codes=(1,))
    copy = shutil.copytree(small, Path("copy"))  # in the campaign's folder, `fixed` would close the bug
    sunder("fixed", copy, "--budget", "4s", codes=(0, 1, 2))
    shutil.move(copy / "attempts.jsonl", small)
    shutil.rmtree(copy)
    for file in [file for pattern in LARGE for file in Path().rglob(pattern)]:
        file.unlink()
    sunder("capsule", small, "--output", "small.sunder")

    sys.executable = str(venv / "bin" / "python")
    with tempfile.TemporaryDirectory() as folder, NodeProcesses(Path(folder), "a", n=1, r=1, w=1) as ring:
        assert ring.put("a", "k", b"kept").status == 204
        ring.stop("a")
        shutil.copytree(Path(folder, "a"), "node")


def _make_anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


if __name__ == "__main__":
    venv, target = (Path(each).absolute() for each in sys.argv[1:])
    with tempfile.TemporaryDirectory() as scratch, chdir(scratch):
        record(venv)
        target.mkdir(exist_ok=True)
        with tarfile.open(target / "dynamo.tar.xz", "w:xz") as archive:
            archive.add(".", filter=_make_anonymous)
