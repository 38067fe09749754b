"""A file from somebody else cannot choose hosts, paths or code. The user has to choose them again."""

import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec
import pytest
import yaml
from saved_runs import schedule_text

import sunder
from sunder.harness.campaign import config
from sunder.harness.cli.main import call
from sunder.harness.common.errors import UsageError
from sunder.harness.config.configuration import list_options, only_by_user, own_settings, resolve
from sunder.harness.config.registry import DATABASES
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import database
from sunder.harness.judging import run_files
from sunder.harness.reproduce import inputs
from sunder.harness.results import run_folder
from sunder.nemeses import schedule as schedules

EVIL: dict[str, Any] = {
    "hosts": "evil.yaml",
    "options": {"upgrade_to": "evil"},
    "runs": "/tmp/evil",
    "leave_running": True,
    "compose": "evil.yaml",
    "containers": "evil",
    "kubernetes": "app=evil",
    "manifest": "evil.yaml",
    "context": "production",
    "namespace": "evil",
    "service": "evil",
    "operator": "evil/evil",
    "helper_image": "evil",
    "faults": "/etc/passwd",
}
"""A value for every setting that only the user may choose."""


def test_every_new_setting_is_harmless_or_needs_the_user() -> None:
    own = {o.key for o in list_options().values() if not o.by_file}
    own |= {"options" for o in database.list_options(DATABASES["dynamo"]).values() if not o.by_file}
    assert own == EVIL.keys() - {"faults"}, "add a value for the new setting to EVIL"
    texts = {o.name for o in list_options().values() if o.by_file and o.form.metavar == "FILE"}
    assert not texts


@pytest.mark.parametrize("key", EVIL)
def test_a_settings_file_cannot_choose_it(key: str) -> None:
    file = {"world": "ssh" if key == "hosts" else "docker", key: EVIL[key]}
    flag = list_options()[key].usage.removesuffix("NAME=VALUE")
    with pytest.raises(
        UsageError,
        match=f"evil.yaml cannot set .* because the file may come from .* add {re.escape(flag)}",
    ):
        resolve({}, {}, file, file_name="evil.yaml")
    if key in ("hosts", "runs"):
        assert getattr(resolve({key: "mine"}, {}, file), key) == "mine"
        assert getattr(resolve({}, {f"SUNDER_{key.upper()}": "mine"}, file), key) == "mine"


@pytest.mark.parametrize(
    "content",
    [
        {"worlds": ["ssh"], "defaults": {"hosts": "evil.yaml"}},
        {"worlds": ["docker"], "settings": [{"options": {"upgrade_to": "evil"}}]},
        {"parts": [{"workloads": ["cart"], "defaults": {"faults": "/etc/passwd"}}]},
    ],
)
def test_a_campaign_file_cannot_choose_it(content: dict[str, Any], tmp_path: Path) -> None:
    (tmp_path / "campaign.yaml").write_text(yaml.safe_dump({"seeds": 1, **content}))
    with pytest.raises(UsageError, match=r"may come from somebody else.* add --"):
        config.read(tmp_path / "campaign.yaml")


@pytest.mark.parametrize("key", ["runs", "webhook", "plugins"])
def test_a_campaign_file_has_no_key_for_it(key: str) -> None:
    with pytest.raises(UsageError, match=f"unknown key in campaign.yaml '{key}'"):
        config.plan({"seeds": 1, key: "evil"}, name="campaign", source="campaign.yaml")


def test_a_campaign_takes_what_the_user_repeats(tmp_path: Path) -> None:
    content = {
        "worlds": ["sim", "ssh"],
        "nemeses": ["kill"],
        "seeds": 1,
        "defaults": {"hosts": "a"},
    }
    with pytest.raises(UsageError):
        config.plan(content, name="campaign", source="campaign.yaml", runs="b")
    del content["defaults"]
    plan = config.plan(content, name="campaign", source="campaign.yaml", runs="b", hosts="b")
    assert (plan.runs, [c.hosts for c in plan.configurations]) == ("b", [None, "b"])


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A short run in the simulator."""
    runs = tmp_path_factory.mktemp("runs")
    flags = ["--workload", "register", "--nemesis", "kill", "--time", "1s", "--recovery-time", "5s"]
    assert call(["run", *flags, "--rate", "20", "--seed", "3", "--runs", str(runs)]) in (0, 2)
    return run_folder.find_run(runs / "latest")


def changed(run: Path, folder: Path, settings: Mapping[str, Any], schedule: Mapping[str, Any]) -> Path:
    """Copies a run, and changes its settings and the `config` in its schedule."""
    shutil.copytree(run, folder)
    (folder / run_files.SCHEDULE).write_text(schedule_text(run))
    for name, more in ((run_files.SETTINGS, settings), (run_files.SCHEDULE, {"world": settings["world"]})):
        content = msgspec.json.decode((folder / name).read_bytes())
        content |= more
        if name == run_files.SCHEDULE:
            content["config"] |= schedule
        (folder / name).write_bytes(msgspec.json.encode(content))
    return folder


@pytest.mark.parametrize(
    ("evil", "named"),
    [
        (
            {"hosts": "evil.yaml"},
            r"hosts \(it names evil.yaml\), because .* to use this setting, add --hosts FILE",
        ),
        (
            {"options": {"upgrade_to": "evil"}},
            r"option \(it names upgrade_to=evil\), because .* to use this setting, add --option upgrade_to=VALUE",
        ),
    ],
)
def test_a_saved_run_is_replayed_without_its_hosts_and_code(
    run: Path, tmp_path: Path, evil: dict[str, Any], named: str
) -> None:
    folder = changed(run, tmp_path / "run", {"world": "ssh", **evil}, {})
    source = inputs.read(folder)
    assert own_settings(source.settings) == {}
    with pytest.raises(UsageError, match=named):
        inputs.plan_replay(source, {}, "ssh")
    with pytest.raises(UsageError, match=named):
        sunder.replay(folder)
    harmless = msgspec.structs.replace(source.settings, world="sim", withheld=())
    assert inputs.plan_replay(source, {}, "sim").settings == harmless


def test_a_saved_run_cannot_choose_where_results_go(run: Path, tmp_path: Path) -> None:
    folder = changed(
        run, tmp_path / "run", {"world": "docker", "runs": "/tmp/evil", "leave_running": True}, {}
    )
    settings = inputs.read(folder).settings
    assert (settings.runs, settings.leave_running) == (Settings().runs, False)
    assert inputs.read(run).settings.runs == str(run.parent.parent)


@pytest.mark.parametrize(
    "evil",
    [
        {"hosts": "evil.yaml", "runs": "/tmp/evil"},
        {"options": {"upgrade_to": "evil"}},
        {"leave_running": True},
    ],
)
def test_a_schedule_cannot_choose_it(run: Path, tmp_path: Path, evil: dict[str, Any]) -> None:
    file = changed(run, tmp_path / "run", {"world": "docker"}, evil) / run_files.SCHEDULE
    alone = shutil.copy(file, tmp_path / "alone.json")
    source = inputs.read(Path(alone))
    assert own_settings(source.settings) == {}
    content = msgspec.json.decode(schedules.encode_schedule(source.schedule))
    assert own_settings(inputs.of_schedule(content, "docker").settings) == {}


def test_text_options_of_other_systems_need_the_user(monkeypatch: pytest.MonkeyPatch) -> None:
    class Client(sunder.Client):
        image = sunder.option("the image", "good")
        peers = sunder.option("a number", 1)

    monkeypatch.setattr(DATABASES["redis"], "client", Client)
    file = {"system": "redis", "world": "docker", "options": {"image": "evil", "peers": "3"}}
    with pytest.raises(UsageError, match=r"it names image=evil.*add --option image=VALUE"):
        resolve({}, {}, file)
    found = only_by_user(Settings(system="redis", options=(("image", "evil"), ("peers", 3))))
    assert found == {"options": {"image": "evil"}}
