"""Lists the user's files that a test consists of. A run records their hashes, and only `sunder capsule --files` copies them."""

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from inspect import getfile
from pathlib import Path

from sunder.harness.common import masking, secret_hashes
from sunder.harness.common.errors import UsageError
from sunder.harness.common.paths import GENERATED, find_copy, list_few_files
from sunder.harness.config import own_files, plugins
from sunder.harness.config.objects import make_test
from sunder.harness.config.project.place import CLIENT_FOLDER
from sunder.harness.config.settings import Settings
from sunder.harness.worlds.containers.named_files import list_named_files


def list_files(settings: Settings, *, with_large_folders: bool = False) -> dict[str, Path]:
    """Returns the files by their names, which are relative to the folder of a plugin or to the current folder."""
    composed = [Path(settings.compose).absolute()] if settings.compose else []
    own = [file for files in plugins.list_files_by_label().values() for file in files]
    if not (own or composed):
        return {}
    found = {*own, *plugins.list_test_files(), *plugins.list_opened(), *_list_sources(with_large_folders)}
    with suppress(UsageError, OSError):  # the run itself reports this problem
        test = make_test(settings)
        found |= plugins.watch_nodes(test)[0]
        if test.database.compose and not composed:
            composed = [Path(getfile(type(test.database))).parent / test.database.compose]
    found |= {each for file in composed for each in (file, *list_named_files(file))}
    named = own_files.name_files((Path(os.path.normpath(each)) for each in found), (*own, *composed))
    return {name: path for path, name in named.items() if set(Path(name).parts).isdisjoint(GENERATED)}


def _list_sources(with_large_folders: bool) -> Iterator[Path]:
    for project in plugins.list_projects():
        yield from project.list_client_sources()
        for name in (*project.list_sources(), CLIENT_FOLDER):
            path = find_copy(project.folder / name)
            yield from (path, *path.rglob("*")) if with_large_folders else list_few_files(path)


def hash_files(files: Mapping[str, Path]) -> dict[str, str]:
    """Returns a hash of each small text, without its secrets.

    A program has none, because each build may change it. Neither has a file with one word, which may be a password.
    """
    texts = ((name, masking.read_settings(path)) for name, path in files.items())
    return {
        name: sha256(secret_hashes.blank(name, text.encode())).hexdigest()[:16]
        for name, text in texts
        if len(text.split(maxsplit=1)) > 1
    }


def list_changed(recorded: Mapping[str, str], files: Mapping[str, Path]) -> list[str]:
    """Returns the names of the files whose hashes differ from those that a run has recorded."""
    now = hash_files({name: path for name, path in files.items() if name in recorded})
    return sorted(name for name, digest in now.items() if digest != recorded[name])
