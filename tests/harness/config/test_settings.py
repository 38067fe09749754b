"""Settings: how flags, environment, file and preset are merged, and which values are refused."""

from pathlib import Path
from typing import Any

import msgspec
import pytest

from sunder.harness.cli.commands.run import run
from sunder.harness.cli.options import memory_bytes
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration
from sunder.harness.config.configuration import resolve
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.settings import Settings


def complaint(**flags: Any) -> str:
    with pytest.raises(UsageError) as caught:
        resolve(flags)
    return str(caught.value)


def test_flags_have_priority_over_the_environment_files_and_presets() -> None:
    name, preset = next((n, c) for n, c in PRESETS.items() if "time" in c.settings)
    said = {"preset": name}
    assert resolve().time_seconds == 60
    assert resolve(said).time_seconds == preset.settings["time"]
    assert resolve(said, file={"time": "3s"}).time_seconds == 3
    assert resolve(said, {"SUNDER_TIME": "4s"}, {"time": "3s"}).time_seconds == 4
    assert resolve({**said, "time": "5s"}, {"SUNDER_TIME": "4s"}, {"time": "3s"}).time_seconds == 5


@pytest.mark.parametrize("name", list(PRESETS))
def test_every_standard_preset_resolves(name: str) -> None:
    settings = resolve({"preset": name})
    chosen = configuration.read(PRESETS[name].settings)
    assert dict(chosen.pop("options", ())) == dict(settings.options)
    assert chosen.items() <= configuration.values(settings).items()
    assert settings.title == name


def test_keys_may_be_written_with_dashes_or_underscores() -> None:
    assert resolve(file={"recovery-time": "1s"}) == resolve(file={"recovery_time": "1s"})


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("500ms", 0.5), ("60s", 60), ("2m", 120), ("1h30m", 5400), ("7", 7), (7, 7), (1.5, 1.5)],
)
def test_a_duration_is_read(text: Any, seconds: float) -> None:
    assert resolve({"time": text}).time_seconds == seconds


@pytest.mark.parametrize("text", ["5x", "s", "", "1 h", "nan", "inf", "-", True, [], "1s2"])
def test_an_invalid_duration_is_refused_with_an_example(text: Any) -> None:
    assert "500ms" in complaint(time=text)


def test_an_invalid_key_or_value_is_reported_with_its_file() -> None:
    for content in ({"worklod": "cart"}, {"nodes": "many"}):
        with pytest.raises(UsageError, match=r"mine\.yaml"):
            resolve(file=content, file_name="mine.yaml")


def test_an_unknown_sunder_variable_gets_a_suggestion() -> None:
    with pytest.raises(UsageError, match="did you mean 'SUNDER_WORLD'"):
        resolve({}, {"SUNDER_WORD": "sim"})
    assert resolve({}, {"HOME": "/", "NO_COLOR": "1"}) == Settings()


@pytest.mark.parametrize(
    ("flags", "told"),
    [
        ({"options": {"w": 4}}, "w=4 answers cannot come from n=3 replicas"),
        ({"options": {"r": 4}}, "r=4 answers cannot come from n=3 replicas"),
        ({"options": {"r": 0}}, "r cannot be 0: choose at least 1"),
        ({"options": {"n": 6}}, "n=6 replicas need at least 6 nodes, there are 5"),
        ({"workload": "kart"}, "did you mean 'cart'"),
        ({"nemesis": "partition,kil"}, "did you mean 'kill'"),
        ({"nodes": 0}, "nodes cannot be 0"),
        ({"rate": 0}, "rate cannot be 0"),
        ({"rate": "nan"}, "write a number"),
        ({"concurrency": 0}, "concurrency cannot be 0"),
        ({"keys": 0}, "keys cannot be 0"),
        ({"time": "0s"}, "time cannot be '0s': choose at least 0.001s"),
        ({"recovery_time": 0}, "recovery_time cannot be 0: choose at least 1s"),
        ({"nodes": 1, "options": {"n": 1, "r": 1, "w": 1}, "nemesis": "network"}, "one node has no links"),
        ({"options": {"mixed_hashes": True}, "spares": 1, "nemesis": "membership"}, "cannot transfer keys"),
        ({"seed": -1}, "seed cannot be -1: choose at least 0"),
        ({"seed": 2**63}, "choose at most"),
        ({"seed": "1.5"}, "write a whole number"),
        ({"nodes": True}, "write a whole number"),
        ({"leave_running": True}, "add --world docker"),
        ({"hosts": "hosts.yaml"}, "add --world ssh, or leave --hosts out"),
        ({"options": {"sloppy": "perhaps"}}, "write true or false"),
        ({"nemesis": ","}, "or write `none`"),
    ],
)
def test_impossible_settings_are_refused_in_one_sentence(flags: dict[str, Any], told: str) -> None:
    assert told in complaint(**flags)


def test_a_planted_bug_alone_selects_the_preset_that_exposes_it() -> None:
    assert resolve({"planted_bug": "no-dots"}).preset == "quiet"
    assert resolve({"planted_bug": "no-dots", "workload": "cart"}).preset is None
    assert resolve({"planted_bug": "no-dots", "preset": "set"}).preset == "set"


def test_the_default_faults_fit_the_world() -> None:
    assert resolve({"world": "docker"}).nemesis == ("partition", "kill", "pause", "clock")


@pytest.mark.parametrize(
    "flags",
    [
        {},
        {"seed": 5, "nemesis": "none", "time": "1.25s", "rate": 0.5},
        {
            "preset": "strict",
            "seed": 1,
            "options": {"sloppy": True, "n": 5},
            "checkers": "lost_writes,siblings",
        },
        {
            "options": {"hinted_handoff": False, "read_repair": "off", "mode": "lww"},
            "runs": "a b",
        },
        {"world": "docker", "leave_running": True, "nemesis_interval": 1e-05},
        {"planted_bug": "no-dots"},
        {"planted_bug": "no-dots", "workload": "cart"},
        {"planted_bug": "no-dots", "preset": "set", "world": "docker"},
    ],
)
def test_settings_can_be_read_back_from_files_and_flags(flags: dict[str, Any]) -> None:
    settings = resolve(flags)
    content = msgspec.json.decode(msgspec.json.encode(configuration.encode_settings(settings)))
    repeated = {
        name: value for name, value in flags.items() if not configuration.list_options()[name].by_file
    }
    assert resolve(repeated, file=content) == settings
    assert _by_flags(configuration.flags(settings)) == settings


def _by_flags(words: list[str]) -> Settings:
    """Parses flags like the command line."""
    context = run.make_context("run", list(words))
    said = {k: v for k, v in context.params.items() if v is not None and k in configuration.list_options()}
    return resolve(said)


@pytest.mark.parametrize(
    ("content", "told"),
    [
        (b"workload: [", "line 1: this is not valid YAML"),
        (b"- cart\n", "must hold keys and values"),
        (b"\xff\xfe\x00\x01", "is not"),
        (b"workload: !!python/object/apply:os.system [id]\n", "this is not valid YAML"),
    ],
)
def test_an_invalid_settings_file_is_refused_in_one_sentence(
    tmp_path: Path, content: bytes, told: str
) -> None:
    file = tmp_path / "settings.yaml"
    file.write_bytes(content)
    with pytest.raises(UsageError) as caught:
        read_yaml(file)
    assert told in str(caught.value)
    assert "\n" not in str(caught.value)


def test_bare_off_in_yaml_is_off() -> None:
    assert resolve(file={"options": {"read_repair": False}}).options == (("read_repair", "off"),)


@pytest.mark.parametrize(
    ("text", "mb"),
    [("4G", 4000), ("4gb", 4000), (" 1.005 GB ", 1005), ("1GiB", 1073), ("2e9", 2000), ("1T", 10**6)],
)
def test_a_size_means_the_same_in_a_setting_and_in_the_memory_limit(text: str, mb: int) -> None:
    assert configuration.read({"memory_max": text})["memory_max"] == memory_bytes(text) // 10**6 == mb


@pytest.mark.parametrize("value", [500, "5kB", "4 apples", "-1GB", "1,5GB", True])
def test_a_size_without_its_unit_or_with_an_unknown_one_is_refused(value: object) -> None:
    assert "write a size" in complaint(preload=value)
