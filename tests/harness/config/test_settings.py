"""Settings: how flags, environment, file and preset are merged, and which values are refused."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec
import pytest

from sunder.harness.cli.commands.run import run
from sunder.harness.common.errors import UsageError
from sunder.harness.common.yaml_text import read_yaml
from sunder.harness.config import configuration
from sunder.harness.config.configuration import list_options, resolve
from sunder.harness.config.objects import world_settings
from sunder.harness.config.presets import PRESETS
from sunder.harness.config.registry import WORLDS
from sunder.harness.config.settings import Settings
from sunder.workloads import WORKLOADS


def complaint(**flags: Any) -> str:
    with pytest.raises(UsageError) as caught:
        resolve(flags)
    return str(caught.value)


def test_without_settings_the_defaults_apply() -> None:
    assert resolve() == Settings()


def test_every_field_is_an_option_and_every_option_is_a_field() -> None:
    fields = {f.name for f in msgspec.structs.fields(Settings)}
    own = {key for world in WORLDS.values() for key in world_settings(world)}
    assert {o.field for o in list_options().values()} == fields - {"withheld", "of_world"} | own


def test_flags_have_priority_over_the_environment_files_and_presets() -> None:
    name, preset = next((n, c) for n, c in PRESETS.items() if "time" in c.settings)
    said = {"preset": name}
    assert resolve().time_seconds == 60
    assert resolve(said).time_seconds == preset.settings["time"]
    assert resolve(said, file={"time": "3s"}).time_seconds == 3
    assert resolve(said, {"SUNDER_TIME": "4s"}, {"time": "3s"}).time_seconds == 4
    assert resolve({**said, "time": "5s"}, {"SUNDER_TIME": "4s"}, {"time": "3s"}).time_seconds == 5


def test_a_preset_may_be_named_by_the_environment() -> None:
    name = next(iter(PRESETS))
    assert resolve({}, {"SUNDER_PRESET": name}).preset == name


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


@pytest.mark.parametrize(
    ("flags", "told"),
    [
        ({"workload": "kart"}, "did you mean 'cart'"),
        ({"nemesis": "partition,kil"}, "did you mean 'kill'"),
        ({"world": "simm"}, "did you mean 'sim'"),
        ({"preset": "strictt"}, "did you mean 'strict'"),
        ({"options": {"mode": "sibling"}}, "choose one of siblings"),
        ({"options": {"read_repair": "blockin"}}, "choose one of "),
        ({"checkers": "lost_write"}, "did you mean 'lost_writes'"),
        ({"planted_bug": "hint-pop-frist"}, "did you mean 'hint-pop-first'"),
    ],
)
def test_an_unknown_name_gets_a_suggestion(flags: dict[str, Any], told: str) -> None:
    assert told in complaint(**flags)


def test_an_unknown_key_gets_a_suggestion() -> None:
    with pytest.raises(UsageError, match="unknown key in the file 'worklod': did you mean 'workload'"):
        resolve(file={"worklod": "cart"})


def test_an_invalid_key_or_value_is_reported_with_its_file() -> None:
    for content in ({"worklod": "cart"}, {"nodes": "many"}):
        with pytest.raises(UsageError, match=r"mine\.yaml"):
            resolve(file=content, file_name="mine.yaml")


def test_a_name_without_a_similar_one_gets_the_list_of_all_names() -> None:
    assert complaint(workload="xyzzy") == (
        f"unknown workload 'xyzzy': choose one of {', '.join(WORKLOADS)} (if it is your own: --plugin FILE)"
    )
    assert "did you mean" not in complaint(read_repair="banana")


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
        ({"options": {"w": 0}}, "w cannot be 0"),
        ({"options": {"n": 6}}, "n=6 replicas need at least 6 nodes, there are 5"),
        ({"options": {"n": 0}}, "n cannot be 0"),
        ({"nodes": 0}, "nodes cannot be 0"),
        ({"rate": 0}, "rate cannot be 0"),
        ({"rate": "nan"}, "write a number"),
        ({"concurrency": 0}, "concurrency cannot be 0"),
        ({"keys": 0}, "keys cannot be 0"),
        ({"time": "0s"}, "time cannot be '0s': choose at least 0.001s"),
        ({"recovery_time": -1}, "recovery_time cannot be -1"),
        ({"recovery_time": 0}, "recovery_time cannot be 0: choose at least 1s"),
        ({"nodes": 1, "options": {"n": 1, "r": 1, "w": 1}, "nemesis": "network"}, "one node has no links"),
        ({"options": {"mixed_hashes": True}, "spares": 1, "nemesis": "membership"}, "cannot transfer keys"),
        ({"nemesis_interval": 0}, "nemesis_interval cannot be 0"),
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


def test_nemesis_none_is_no_fault_at_all() -> None:
    assert resolve({"nemesis": "none"}).nemesis == ()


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


def test_flags_leave_out_the_settings_of_the_preset() -> None:
    words = configuration.flags(resolve({"preset": "strict", "seed": 9}))
    assert words == ["--preset", "strict", "--seed", "9"]


def test_flags_can_override_the_environment() -> None:
    settings = resolve({"time": "60s"}, {"SUNDER_TIME": "5s"})
    assert "--time" not in configuration.flags(settings)
    assert configuration.flags(settings, also=["time"]) == ["--time", "60s"]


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


def test_a_missing_file_is_refused_in_a_sentence(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"cannot read .*No such file"):
        read_yaml(tmp_path / "none.yaml")


def test_bare_off_in_yaml_is_off() -> None:
    assert resolve(file={"options": {"read_repair": False}}).options == (("read_repair", "off"),)
