"""Each commit is tested with its own program."""

from pathlib import Path

from tiny_projects import Project

from sunder.harness.campaign.repository import Repository, copy_repository


def test_a_build_command_that_overlooks_a_change_starts_from_scratch(tmp_path: Path) -> None:
    project = Project(tmp_path, "tiny", "", {})
    commits = {defects: project.commit(defects, defects) for defects in ("no-sync", "stale-cache")}
    repository = Repository(root=project.folder, paths=(".",), build="test -f server || cp defects server")
    with copy_repository(repository) as checkout:
        for defects, commit in commits.items():
            with checkout.at(commit, (), lambda: False):
                assert (checkout.copy / "server").read_text() == defects
