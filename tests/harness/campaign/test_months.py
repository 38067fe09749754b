"""A month of nights that follow the workflow of `sunder init`, each on a fresh runner. All commands and runs are real."""

import shlex
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
import yaml
from kept_folders import list_dead_links, measure
from tiny_projects import Project, finish

from sunder.harness.campaign import log
from sunder.harness.cli.commands.init import _fill

RUNS_AT_NIGHT = {
    None: True,
    "always()": True,
    "github.event_name == 'pull_request'": False,
    "github.event_name != 'pull_request'": True,
    "always() && github.event_name != 'pull_request'": True,
}
NIGHT = {"workloads": "register", "nemeses": "none", "seeds": "2 new", "again": 0, "self_test": 0}
BUDGET_BYTES, SMALL_BUDGET_BYTES = 2_500_000, 1_400_000


class Actions:
    """Performs the steps of the workflow that run sunder or use a cache, as GitHub does."""

    def __init__(self, folder: Path, project: Project) -> None:
        workflow = yaml.safe_load(_fill("workflow.yml", tools=""))
        self.steps = [each for each in workflow["jobs"]["sunder"]["steps"] if RUNS_AT_NIGHT[each.get("if")]]
        self.folder, self.project = folder, project
        self.caches = list[tuple[str, Path]]()
        """The key and the content of each cache, the oldest first."""

    def run_night(self, number: int) -> tuple[int, int]:
        """Returns the exit code of the first step that has failed or 0, and the largest size of `runs` that was seen."""
        self.project.move_to_runner(self.folder / f"runner-{number}")
        work, code, peak_bytes = self.project.folder, 0, 0
        for step in self.steps:
            action, given = step.get("uses", "").partition("@")[0], step.get("with", {})
            if code and "always()" not in step.get("if", ""):
                continue
            if action == "actions/cache/restore":
                if found := [each for key, each in self.caches if key.startswith(given["restore-keys"])]:
                    shutil.copytree(found[-1], work, symlinks=True, dirs_exist_ok=True)
            elif action == "actions/cache/save":
                (cache := self.folder / f"cache-{number}-{len(self.caches)}").mkdir()
                paths = [each.relative_to(work) for each in work.glob(given["path"])]
                subprocess.run(["cp", "-a", "--parents", *paths, cache], cwd=work, check=True)
                self.caches.append((given["key"], cache))
            elif step.get("run", "").startswith("sunder "):
                command = self.project.start(*shlex.split(step["run"])[1:])
                while command.poll() is None:
                    with suppress(subprocess.TimeoutExpired):
                        command.communicate(timeout=0.2)
                    peak_bytes = max(peak_bytes, measure(work / "runs/tiny"))
                print(f"night {number}: {(ended := finish(command)).said}")
                assert ended.code == 0 or "campaign" in step["run"], ended.said
                code = code or ended.code
        return code, peak_bytes

    def lose_large_caches(self, newest: int = 1000) -> None:
        large = [each for each in self.caches if any(each[1].rglob("*.html"))]
        assert large
        self.caches = [each for each in self.caches if each not in large[-newest:]]


@pytest.mark.nightly
def test_a_rare_failure_stays_red_for_a_month_within_the_disk_budget(tmp_path: Path) -> None:
    budget_bytes, builds, quiet_nights, bug = BUDGET_BYTES, set[bytes](), 0, ""

    def describe_night(**keys: object) -> dict[str, object]:
        return NIGHT | {"workers": 1, "shrink": False, "disk": f"{budget_bytes // 1000}KB", **keys}

    project = Project(tmp_path, "tiny_c", "", describe_night())
    project.configure(build="cc -O1 -Wl,--build-id=uuid -o server server.c $(cat defects)")
    project.commit("Give each build other bytes")
    actions = Actions(tmp_path, project)
    for night in range(1, 31):
        match night:
            case 3:  # one of these seeds is unlucky
                project.configure(nightly=describe_night(seeds="6..8", shrink="10s", budget="50s"))
                project.commit("Add a rare bug", "-DFORGETS=5 -DRARITY=16")
            case 4 | 16:
                budget_bytes = BUDGET_BYTES if night == 4 else SMALL_BUDGET_BYTES
                project.configure(nightly=describe_night())
                project.commit(f"Change the nights {night}")
            case 7 | 19:
                actions.lose_large_caches()
            case 9:
                project.commit("Change other code", "-DFORGETS=5 -DRARITY=16 -O2")
            case 12:
                actions.lose_large_caches()
                project.commit("Change other code again", "-DFORGETS=5 -DRARITY=16 -Os")
            case 18:
                actions.lose_large_caches(newest=3)
            case 24:
                project.commit("Fix the rare bug", "")
            case 27 if project.entries:
                project.sunder("bugs", bug, "--close", code=0)
                project.commit("Close the rare bug")
        code, peak_bytes = actions.run_night(night)
        builds.add((project.folder / "server").read_bytes())
        log_bytes, used_bytes = (project.results / log.FILE).stat().st_size, measure(project.results)
        print(f"night {night}: exit code {code}, {used_bytes=}, {peak_bytes=}, {log_bytes=}")
        is_unproved = night >= 24 and bool(project.entries)  # the bug may be too rare for a proof
        assert code == (2 if is_unproved else 3 <= night < 24)
        assert used_bytes <= budget_bytes
        assert peak_bytes <= (BUDGET_BYTES if night in (16, 18) else budget_bytes)  # these restore more
        assert log_bytes < 250_000
        assert list_dead_links(project.results) == []
        bug = project.entries[0]["id"] if night == 3 else bug
        status = "new" if night == 3 else "still open" if night < 24 else "not seen"
        listed = {each["id"]: each["status"] for each in project.entries}
        assert listed.get(bug) == (status if code else None)
        assert not (is_unproved and night >= 27)
        if code == 1:
            quiet_nights += "invalid" not in project.summary["jobs"]
        if night in (7, 12, 19, 23):
            entry = next(each for each in project.entries if each["id"] == bug)
            assert "NOT" not in project.sunder(*shlex.split(entry["command"])[1:], code=0).said
    print(f"red although no job had failed: {quiet_nights} nights")
    assert (len(builds), quiet_nights >= 5) == (30, True)
    assert not (project.results / "campaign-19.html").exists(), "the small budget has deleted nothing"
