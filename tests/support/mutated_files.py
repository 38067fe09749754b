"""Damages files of every format that sunder reads, and checks that its commands judge or refuse them, and do nothing else.

    python tests/support/mutated_files.py --count 2000 --seed 1

An audit hook sees everything that the commands open, write, start or connect to. Each input is derived from the seed
and its number, so `--only NUMBER` repeats one of them. Inputs that break a rule are kept.
"""

import argparse
import contextlib
import faulthandler
import gzip
import io
import os
import re
import shutil
import sys
import tempfile
import time
import traceback
import warnings
import zipfile
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random
from typing import Any

import msgspec
from commands import TESTS
from saved_runs import schedule_text

from sunder.harness.cli.main import call
from sunder.harness.judging import run_files
from sunder.harness.reproduce import capsule
from sunder.harness.results import environment
from sunder.history import compiled

SECONDS_MAX = 10.0
BYTES_MAX = 2_000_000_000
CODES = (0, 1, 2, 254)
TAG = "<zz onload=x>"
"""Pages must never contain this text unescaped."""

CONTROL = re.compile(r"[^\x20-\x7e\n\xa1-\U0010ffff]")


class Guard:
    """Records everything that the commands do outside of one folder. An audit hook lasts until the process ends."""

    READS = (
        str(TESTS.parent),
        sys.prefix,
        sys.base_prefix,
        "/proc/",
        "/sys/",
        "/etc/localtime",
        "/usr/",
        "/lib",
    )

    CACHES = tuple(
        str(path)
        for path in (
            sys.pycache_prefix,
            os.environ.get("NUMBA_CACHE_DIR"),
            Path("~/.cache/sunder").expanduser(),
        )
        if path
    )
    """Where Python and numba keep compiled code."""

    def __init__(self, folder: Path) -> None:
        self.folder = str(folder)
        self.watching = False
        self.seen: list[str] = []
        sys.addaudithook(self._audit)

    def _audit(self, event: str, args: tuple[Any, ...]) -> None:
        if not self.watching:
            return
        if event == "open":
            path, mode, flags = args
            writes = flags & (os.O_WRONLY | os.O_RDWR | os.O_CREAT) if isinstance(flags, int) else 0
            self._path(event, path, writes=bool(writes) or any(c in (mode or "") for c in "wax+"))
        elif event in ("os.rename", "os.link", "os.symlink"):
            self._path(event, args[1], writes=True)
        elif event in (
            "os.mkdir",
            "os.remove",
            "os.rmdir",
            "os.truncate",
            "os.chmod",
            "os.chown",
            "shutil.rmtree",
        ):
            self._path(event, args[0], writes=True)
        elif event.startswith(
            ("subprocess.", "os.exec", "os.spawn", "os.posix_spawn", "os.system", "os.fork", "pty.")
        ):
            self.seen.append(f"{event} {args[:2]}")
        elif event in (
            "socket.connect",
            "socket.bind",
            "socket.getaddrinfo",
            "socket.sendto",
            "webbrowser.open",
        ):
            self.seen.append(f"{event} {args[1:]}")
        elif event == "pickle.find_class" and not str(args[0]).startswith(
            (
                "numba",
                "llvmlite",
                "numpy",
                "builtins",
                "copyreg",
                "sunder.history.maps",
                "sunder.history.tokens",
            )
        ):
            # numba stores its machine code as pickles, which also name the types of the arguments.
            self.seen.append(f"{event} {args}")

    def _path(self, event: str, path: Any, *, writes: bool) -> None:
        if not isinstance(path, str | bytes | os.PathLike):
            return  # an open file
        whole = os.path.realpath(os.path.abspath(os.fsdecode(path)))
        if whole.startswith((self.folder, os.devnull, *self.CACHES)) or "/__pycache__/" in whole:
            return
        if writes or not whole.startswith(self.READS):
            self.seen.append(f"{event} {whole}")


# Mutations

ODD: tuple[Any, ...] = (
    None, True, -1, 0, 1, 2**31, 2**63, 2**64, 10**30, 0.5, 1e308, -0.0, "", " ", "\x1b[2J\x1b[32mVALID\x1b[0m", TAG,
    "../../../../tmp/out", "/etc/passwd", "a" * 5000, "\u202e\x00\x9b", "n1", "nan", [], {}, [[]], {"": None}, [1] * 300,
    "2026-02-30", "%s{0}", "ok", "invoke", "info", "nemesis", "probe", "k1",
)  # fmt: skip
WORDS = (
    b"\x00", b"\xff\xfe", b"\xef\xbb\xbf", b"\x1b[31m", b"{", b"}", b"[", b"]", b'"', b"\\", b"\n", b"\r", b"nil", b"null", b"NaN",
    b"1e999", b"9" * 30, b"9" * 5000, b"0x" + b"f" * 5000, b"-", b":", b"#_", b"#{", b"\\ud800", b"&a ", b"*a", b"!!binary ",
    b"[" * 2000, b'{"a":' * 1200, b"<!--", TAG.encode(), b" :f :read", b" :process 0", b"{}", b"[]",
)  # fmt: skip


def flipped(body: bytes, random: Random) -> bytes:
    changed = bytearray(body)
    for _ in range(random.choice([1, 1, 2, 8])):
        if changed:
            changed[random.randrange(len(changed))] ^= 1 << random.randrange(8)
    return bytes(changed)


def cut(body: bytes, random: Random) -> bytes:
    begin, end = sorted(random.randrange(len(body) + 1) for _ in range(2))
    return random.choice([body[:begin], body[end:], body[:begin] + body[end:]])


def spliced(body: bytes, random: Random) -> bytes:
    at = random.randrange(len(body) + 1)
    begin = random.randrange(len(body) + 1)
    piece = body[begin : begin + random.choice([1, 20, 400])]
    return body[:at] + random.choice([*WORDS, piece]) + body[at + random.choice([0, 0, 1, 10]) :]


def swollen(body: bytes, random: Random) -> bytes:
    at = random.randrange(len(body) + 1)
    piece = body[at : at + random.choice([1, 5, 100, len(body)])]
    return (
        body[:at]
        + piece * min(random.choice([10, 300, 20_000]), 300_000 // (len(piece) or 1) + 1)
        + body[at:]
    )


TOKEN = re.compile(rb"-?\d+(?:\.\d+)?|\"[^\"\n]*\"|:[\w?!/-]+|\b(?:nil|null|true|false)\b")
ODD_TOKENS = (
    b"nil", b"true", b"0", b"-1", b"9223372036854775808", b"1e999", b"##NaN", b"[]", b"{}", b"[1 2]", b"#{1}", b"1/3", b'"a"', b":a",
    b'"\\u001b[2J"', b"[" * 150 + b"]" * 150, b"{nil nil}", b":nemesis", b":info", b":ok", b":invoke", b":read", b"\\a", b"#x 1",
)  # fmt: skip


def retokened(body: bytes, random: Random) -> bytes:
    """Replaces numbers, texts and keywords with others, so that the file usually stays valid."""
    found = list(TOKEN.finditer(body))
    for token in sorted(
        random.sample(found, min(len(found), random.choice([1, 1, 2, 5]))), key=lambda t: -t.start()
    ):
        other = random.choice([random.choice(found)[0], random.choice(ODD_TOKENS)])
        body = body[: token.start()] + other + body[token.end() :]
    return body


def _places(value: Any) -> Iterator[tuple[Any, Any]]:
    """Yields each (container, key) in a JSON value."""
    todo = [value]
    while todo:
        part = todo.pop()
        for key in list(part) if isinstance(part, dict) else range(len(part)):
            yield part, key
            if isinstance(part[key], dict | list):
                todo.append(part[key])


def restructured(value: Any, random: Random) -> Any:
    """Changes a JSON value in one to three places, and keeps it valid JSON."""
    for _ in range(random.choice([1, 1, 1, 2, 3])):
        places = list(_places(value)) if isinstance(value, dict | list) else []
        if not places:
            return random.choice(ODD)
        part, key = random.choice(places)
        match random.choice(["odd", "odd", "odd", "move", "drop", "nest", "rename"]):
            case "odd":
                part[key] = random.choice(ODD)
            case "move":
                other, its = random.choice(places)
                with contextlib.suppress(KeyError, IndexError):
                    part[key] = msgspec.json.decode(msgspec.json.encode(other[its]))
            case "drop":
                del part[key]
            case "nest":
                for _ in range(random.choice([1, 30, 300])):
                    part[key] = [part[key]]
            case _:
                if isinstance(part, dict):
                    part[str(random.choice(ODD))] = part.pop(key)
    return value


def mutated(body: bytes, random: Random) -> bytes:
    """Changes the content of a file. JSON mostly stays valid, so that the change gets past the parser."""
    if random.random() < 0.65:
        lines = (
            body.splitlines()
            if body[:1] == b"{" and body.count(b'"f"') > 3 and b'\n "' not in body
            else [body]
        )
        with contextlib.suppress(msgspec.MsgspecError, UnicodeError, RecursionError, ValueError):
            at = random.randrange(len(lines))
            lines[at] = msgspec.json.encode(restructured(msgspec.json.decode(lines[at]), random))
            if random.random() < 0.2:
                other = random.randrange(len(lines))
                lines[at], lines[other] = lines[other], lines[at]
            return b"\n".join(lines) + b"\n"
    if random.random() < 0.6:
        return retokened(body, random)
    for _ in range(random.choice([1, 1, 1, 3])):
        body = random.choice([flipped, cut, spliced, spliced, swollen])(body, random)
    return body


# Inputs


class Samples:
    """The files that are mutated, and a run in the simulator."""

    def __init__(self, folder: Path) -> None:
        golden = [*(TESTS / "history" / "formats").rglob("*"), *(TESTS / "checkers" / "golden").rglob("*")]
        self.histories = [
            p for p in golden if p.is_file() and p.stat().st_size < 20_000 and p.name != "verdicts.json"
        ]
        flags = [
            "--nemesis",
            "partition,kill",
            "--time",
            "1s",
            "--recovery-time",
            "5s",
            "--rate",
            "15",
            "--keys",
            "2",
        ]
        runs = folder / "runs"
        for workload, seed in (("register", 3), ("cart", 4)):
            with contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(io.StringIO()):
                code = call(["run", *flags, "--workload", workload, "--seed", str(seed), "--runs", str(runs)])
            assert code in (0, 1, 2), code
        self.runs = [p.parent for p in runs.glob(f"*/*/{run_files.SETTINGS}")]
        self.texts = {name: text.encode() for name, text in TEXTS.items()}


TEXTS = {
    "campaign.yaml": "workloads: [cart, register]\nnemeses: [[partition, kill], none]\nseeds: 1..3\nuntil: 06:30\nbudget: 1h\n"
    "defaults: {time: 1s, rate: 20}\nsettings: [{w: 2}, {w: 3, sloppy: false}]\n",
    "settings.yaml": "workload: register\nnemesis: partition,kill\ntime: 10s\nseed: 7\nnodes: 5\nkeys: 10\nvalue_bytes: 100\n"
    "faults:\n  - {at: 1s, fault: kill, nodes: n1, for: 2s}\n",
    "faults.yaml": "- {at: 1s, fault: kill, nodes: minority, for: 2s}\n- {at: 2s, fault: partition, shape: halves, for: 1s}\n"
    "- {at: 3s, fault: impair, links: n1-n2, delay: 20ms, loss_percent: 3}\n- {at: 4s, fault: rolling-restart, nodes: n2}\n",
}


def replaced(folder: Path, name: str, random: Random) -> None:
    content = (folder / name).read_bytes()
    is_unpacked = (
        name.endswith(".gz") and random.random() < 0.8
    )  # most changes of packed bytes only break the checksum
    (folder / name).write_bytes(mutated(gzip.decompress(content) if is_unpacked else content, random))


def packed(folder: Path, file: Path, random: Random) -> None:
    """Packs a run like a capsule. Sometimes adds entries that do not belong there."""
    parts = {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*") if p.is_file()}
    parts = {name: body for name, body in parts.items() if name in capsule.PARTS or name.startswith("nodes/")}
    if random.random() < 0.3:
        evil = [
            "../out.log",
            "/tmp/out.log",
            "nodes/../../out.log",
            "nodes/a/b.log",
            "nodes\\..\\out.log",
            "nodes/\x1b.log",
        ]
        parts[random.choice(evil)] = b"out"
    with warnings.catch_warnings(), zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
        warnings.simplefilter("ignore")  # about duplicate names
        for name, body in [*parts.items(), *random.choices(list(parts.items()), k=random.choice([0, 0, 1]))]:
            entry = zipfile.ZipInfo(name)
            entry.external_attr = (
                random.choice([0o644, 0o644, 0o644, 0o120777, 0o60666]) << 16
            )  # the last two are a symbolic link and a device
            archive.writestr(entry, body)
    if random.random() < 0.3:
        file.write_bytes(flipped(file.read_bytes(), random))


REPLAY = ("replay", "--world", "sim", "--time", "3s")
RUN_FILES = (run_files.HISTORY, run_files.HISTORY, run_files.SCHEDULE, run_files.SCHEDULE, run_files.SETTINGS, run_files.RESULTS,
             run_files.ENVIRONMENT, "metrics.jsonl", "nodes/n1.log")  # fmt: skip


class Input:
    """One mutated input and the commands that read it."""

    def __init__(self, samples: Samples, work: Path, random: Random) -> None:
        self.commands: list[list[str]] = []
        kinds = [self.history] * 50 + [self.text] * 20 + [self.run] * 14 + [self.schedule] * 8
        kind = random.choice([*kinds, *[self.capsule] * 5])
        self.kind = kind.__name__
        kind(samples, work, random)

    def history(self, samples: Samples, work: Path, random: Random) -> None:
        origin = random.choice(samples.histories)
        name = random.choice([origin.name, origin.name, "a\x1b[2J<b>.edn", "x.json"])
        body = mutated(origin.read_bytes(), random)
        if random.random() < 0.05:
            body = mutated(gzip.compress(body), random) if random.random() < 0.5 else gzip.compress(body)
        (work / name).write_bytes(body)
        more = random.choice([[], [], [], ["--partial"], ["--initial", "0"]])
        self.commands = [["check", *more, name]]
        others = [["report", name], ["explain", name], ["export", "--edn", name], ["check", "--json", name]]
        if random.random() < 0.4:
            self.commands += [random.choice(others)]

    def _copy(self, samples: Samples, work: Path, random: Random) -> tuple[Path, str]:
        folder = work / "runs" / "cart" / "20261101T000100Z-1"
        shutil.copytree(random.choice(samples.runs), folder)
        name = random.choice([f for f in RUN_FILES if (folder / f).is_file()])
        replaced(folder, name, random)
        return folder, name

    def run(self, samples: Samples, work: Path, random: Random) -> None:
        folder, _ = self._copy(samples, work, random)
        path = str(folder.relative_to(work))
        every = [
            ["check", path],
            ["explain", path],
            ["report", path],
            ["prune", "runs"],
            ["capsule", path, "-o", "x.sunder"],
        ]
        self.commands = [["check", path], random.choice(every)]
        if random.random() < 0.15:
            self.commands += [
                random.choice([[*REPLAY, path], ["shrink", path, "--world", "sim", "--budget", "2s"]])
            ]

    def capsule(self, samples: Samples, work: Path, random: Random) -> None:
        folder, _ = self._copy(samples, work / "from", random)
        packed(folder, work / "x.sunder", random)
        shutil.rmtree(work / "from")
        other = random.choice([["report", "x.sunder"], ["explain", "x.sunder"], [*REPLAY, "x.sunder"]])
        self.commands = [["check", "x.sunder"], other]

    def schedule(self, samples: Samples, work: Path, random: Random) -> None:
        body = schedule_text(random.choice(samples.runs)).encode()
        (work / "s.json").write_bytes(mutated(body, random))
        self.commands = [[*REPLAY, "s.json"]]

    def text(self, samples: Samples, work: Path, random: Random) -> None:
        name = random.choice(list(samples.texts))
        (work / name).write_bytes(mutated(samples.texts[name], random))
        words = {
            "campaign.yaml": ["campaign"],
            "settings.yaml": ["run", "--config"],
            "faults.yaml": ["run", "--faults"],
        }
        self.commands = [[*words[name], name, "--dry-run"]]


# Running


def problems(one: Input, guard: Guard, work: Path, codes: Counter[str]) -> Iterator[str]:
    """Runs the commands of one input, and yields each rule that they break."""
    for words in one.commands:
        out, err = io.StringIO(), io.StringIO()
        began = time.perf_counter()
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            guard.watching = True
            try:
                code = call(words)
            except BaseException:
                code = -1
                err.write(traceback.format_exc())
            finally:
                guard.watching = False
        took = time.perf_counter() - began
        said = out.getvalue() + err.getvalue()
        codes[f"{words[0]} {code}"] += 1
        name = " ".join(words)
        if code not in CODES or "Traceback" in said:
            yield f"{name!r} ended with {code}: {said[-1500:]}"
        if took > SECONDS_MAX:
            yield f"{name!r} took {took:.0f} s"
        if odd := CONTROL.search(said):
            yield f"{name!r} printed {odd[0]!r}: {said[max(odd.start() - 50, 0) : odd.end() + 50]!r}"
    for page in work.rglob("*.html"):
        if TAG in page.read_text("utf-8", "replace"):
            yield f"{page.name} contains markup from a file"
    yield from (f"outside: {event}" for event in dict.fromkeys(guard.seen))
    guard.seen.clear()


def campaign(
    numbers: Sequence[int],
    seed: str,
    *,
    keep: Path | None = None,
    seconds: float = float("inf"),
    tell: Callable[[str], None] = print,
) -> list[str]:
    """Tests the inputs with these numbers. Returns a message for each broken rule, and copies the inputs that broke one
    to `keep`."""
    broken: list[str] = []
    codes: Counter[str] = Counter()
    kinds: Counter[str] = Counter()
    environment.revision = lambda: "0123456789ab"  # so that replays do not start git
    before = Path.cwd()
    slowest = (0.0, -1)
    with tempfile.TemporaryDirectory(prefix="mutated-") as made:
        folder = Path(made).resolve()
        samples = Samples(folder / "samples")
        guard = Guard(folder)
        os.environ["TMPDIR"] = tempfile.tempdir = str(folder)
        try:
            end = time.monotonic() + seconds
            for number in numbers:
                if time.monotonic() > end:
                    break
                work = folder / "work"
                work.mkdir()
                os.chdir(work)
                random = Random(f"{seed}-{number}")
                one = Input(samples, work, random)
                kinds[one.kind] += 1
                faulthandler.dump_traceback_later(20 * SECONDS_MAX, exit=True)
                began = time.perf_counter()
                found = list(problems(one, guard, work, codes))
                slowest = max(slowest, (time.perf_counter() - began, number))
                if (peak := peak_bytes()) > BYTES_MAX:
                    found.append(f"the memory reached {peak / 1e9:.1f} GB")
                for each in found:
                    broken.append(f"input {number} ({one.kind}): {each}")
                    tell(broken[-1])
                if found and keep is not None:
                    shutil.copytree(work, keep / str(number), dirs_exist_ok=True, symlinks=True)
                os.chdir(folder)
                shutil.rmtree(work)
        finally:
            faulthandler.cancel_dump_traceback_later()
            os.chdir(before)
            tempfile.tempdir = None
            os.environ.pop("TMPDIR", None)
    peak = peak_bytes() / 1e9
    tell(
        f"{sum(kinds.values())} inputs, {len(broken)} broken rules; {dict(sorted(kinds.items()))}; {dict(sorted(codes.items()))}"
    )
    tell(f"slowest: input {slowest[1]} with {slowest[0]:.1f} s; memory: {peak:.2f} GB; seed {seed}")
    return broken


def peak_bytes() -> int:
    """Returns the largest memory of this process. `ru_maxrss` would include the process that started it."""
    status = Path("/proc/self/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) << 10


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--count", type=int, default=1000)
    parser.add_argument("--first", type=int, default=0)
    parser.add_argument("--seed", default="1")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="stop after this time")
    parser.add_argument(
        "--kernels", action="store_true", help="read and judge small histories with compiled kernels too"
    )
    parser.add_argument("--only", type=int, help="run only the input with this number")
    parser.add_argument("--keep", type=Path, help="copy inputs that break a rule to this folder")
    said = parser.parse_args()
    if said.kernels:
        # With NUMBA_BOUNDSCHECK=1 and an empty NUMBA_CACHE_DIR, this finds kernels that access memory outside of their arrays.
        compiled.worthwhile = lambda events: True
    numbers = [said.only] if said.only is not None else range(said.first, said.first + said.count)
    return 1 if campaign(numbers, said.seed, keep=said.keep, seconds=said.seconds) else 0


if __name__ == "__main__":
    sys.exit(main())
