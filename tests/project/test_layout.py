"""A file name has one meaning in the harness, and the folders of the tests are those of the code."""

from collections import Counter
from pathlib import Path

from sunder.harness.common.own_code import list_parts

ROOT = Path(__file__).parents[2]

SHARED_NAMES = {
    "a command, and the code or the page that it stands for": "bugs campaign capsule doctor replay smoke_test",
    "an interface, and its implementations": "client cluster database inspector node provider round transport world",
    "a kind of fault, and its mechanisms": "clocks disks links processes traffic",
    "the same part of several worlds": "injector loop main messages outside",
    "the same part of several plugins, formats or pages": "command headline migrations page",
    "a database, and its whole API": "etcd redis",
    "a subject, and how it is recorded or shown": "figures progress regressions replica_reads self_test usage",
    "the same term of the glossary": "budget copies coverage membership options",
}
"""The names that several files may have. If a new file is about something else, give it another name."""


def test_files_of_the_harness_share_a_name_only_for_the_same_idea():
    names = Counter(path.stem for path in (ROOT / "harness").rglob("[!_]*.py"))
    shared = {name for name, count in names.items() if count > 1}
    assert shared == {name for each in SHARED_NAMES.values() for name in each.split()}


def test_the_tests_mirror_the_folders_of_the_code():
    parents = ROOT / "harness", ROOT / "harness/core", ROOT / "harness/core/kinds"
    folders = [
        *(ROOT / each for each in list_parts()),
        *(f.parent for p in parents for f in p.glob("*/__init__.py")),
    ]
    tests = (ROOT / "tests" / each.relative_to(ROOT) for each in folders)
    assert [each for each in tests if not any(each.rglob("test_*.py"))] == []
