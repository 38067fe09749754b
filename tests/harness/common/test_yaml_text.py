"""YAML from somebody else is parsed within limits."""

import time
from pathlib import Path

import pytest

from sunder.harness.campaign import config
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_documents, read_yaml
from sunder.harness.config import fault_schedule
from sunder.harness.config.configuration import read_saved_settings

LAUGHS = "\n".join(
    ["a0: &a0 [x, x]", *(f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 9)}]" for i in range(1, 12))]
)
MERGES = "\n".join(
    ["a0: &a0 {x: 1}", *(f"a{i}: &a{i} {{<<: [{', '.join([f'*a{i - 1}'] * 9)}]}}" for i in range(1, 12))]
)
FILES = {
    "an impossible date": ("until: 2026-02-30", "day 30 must be in range"),
    "an impossible time": ("until: 2026-02-01 25:61:00", "hour must be in"),
    "a date before all dates": ("seed: 0000-01-01", "year must be in"),
    "an impossible date deep inside": ("defaults: {faults: [{at: 2026-13-01}]}", "month must be in"),
    "too many digits": (f"seeds: {'9' * 5000}", "more than 400 digits"),
    "too many digits in base 16": (f"seeds: 0x{'f' * 5000}", "more than 400 digits"),
    "a billion laughs": (LAUGHS, "values after its aliases are expanded"),
    "a billion merges": (MERGES, "values after its aliases are expanded"),
    "a list that contains itself": ("seeds: &a [*a]", "nested more than"),
    "a map that is its own key": ("&a {? *a : 1}", "nested more than"),
    "deep nesting": ("seeds: " + "[" * 300 + "]" * 300, "nested more than"),
    "nesting without an end": ("seeds: " + "[" * 100_000, "not valid YAML"),
    "a large file": ("#" * (1 << 20) + "#", "more than 1 MiB"),
    "an object of Python": (
        "seeds: !!python/object/apply:os.system [id]",
        "could not determine a constructor",
    ),
}


@pytest.mark.parametrize("name", FILES)
def test_a_hostile_file_is_refused_at_once_in_a_sentence(name: str, tmp_path: Path) -> None:
    text, message = FILES[name]
    (tmp_path / "campaign.yaml").write_text(text)
    began = time.process_time()
    with pytest.raises(UsageError, match=message) as refused:
        config.read(tmp_path / "campaign.yaml")
    assert len(str(refused.value)) < 600
    assert time.process_time() - began < 2
    if "until" not in text and "seed: " not in text:
        with pytest.raises(UsageError):
            fault_schedule.parse(f"- {{at: 1s, fault: kill, nodes: {text.partition(': ')[2] or text}}}")


def test_aliases_that_people_write_still_work(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("a: &a {x: 1}\nb: {<<: *a, y: 2}\nc: [*a, *a]")
    assert read_yaml(tmp_path / "a.yaml")["c"] == [{"x": 1}, {"x": 1}]


@pytest.mark.parametrize(
    ("read", "text", "line", "key"),
    [
        (
            config.read,
            "defaults: {convergence_max: 2s}\nworkloads: [set]\ndefaults: {time: 10s}",
            3,
            "defaults",
        ),
        (config.read, "parts:\n- workloads: set\n  'workloads': cart", 3, "workloads"),
        (read_yaml, '{"time": "1s",\r\n "time": "2s"}', 2, "time"),
        (read_yaml, "recovery_time: 1s\nrecovery-time: 2s", 2, "recovery-time"),
        (read_documents, "kind: Pod\n---\nkind: Pod\nspec: {image: a, image: b}", 4, "image"),
        (lambda path: fault_schedule.parse(path.read_text()), "- {at: 1s, fault: kill, at: 2s}", 1, "at"),
    ],
)
def test_a_repeated_key_is_refused_in_every_kind_of_file(read, text, line, key, tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text(text)
    with pytest.raises(
        UsageError, match=f"line {line}: the key '{key}' appears twice: keep only one of them"
    ):
        read(tmp_path / "a.yaml")


def test_a_key_may_replace_a_merged_one(tmp_path: Path) -> None:
    (tmp_path / "a.yaml").write_text("a: &a {x: 1}\nb: &b {y: 2}\nc: {<<: *a, <<: *b, x: 3}")
    assert read_yaml(tmp_path / "a.yaml")["c"] == {"x": 3, "y": 2}


def test_a_saved_run_keeps_the_last_value_of_a_key_that_its_faults_repeat() -> None:
    saved = read_saved_settings({"faults": "- {at: 1s, fault: kill, at: 2s}"}, source="a run")
    assert [each.at_ns for each in fault_schedule.parse(saved.faults)] == [2_000_000_000]
