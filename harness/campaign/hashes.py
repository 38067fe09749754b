"""The identity of a build, for campaigns and for `sunder fixed`.

A build has parts, each with the hash of its bytes (parts.py). Many tools give other bytes each time, so a build also has a
source (source.py). A part is *built* if it is made from that source: by the build command, or by Compose.

Two builds are the same if they share their options, and no part has changed. If they share their source, their built parts
count as unchanged.

So a change to the docs makes no new build. A new release or a pulled image does, even at the same commit. In doubt, builds differ:
a campaign then cannot be resumed, and must prove its open failures fixed.
"""

import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from tempfile import gettempdir

import msgspec
from msgspec.structs import replace

from sunder.harness.campaign.build_parts import (
    BASE_OF,
    Part,
    list_node_parts,
    list_other_files,
    list_test_parts,
    read_part,
)
from sunder.harness.campaign.records import Hashes, Started
from sunder.harness.campaign.source import Source, list_ignored, read_source
from sunder.harness.common import masking, secret_hashes
from sunder.harness.config.settings import Settings
from sunder.harness.worlds.containers import compose
from sunder.harness.worlds.nodes.programs import RELEASES
from sunder.history.op import OWN_SYSTEMS

SEVERAL = "several"
"""Stands for the hash of a part that has changed while a campaign ran."""

OF_RUNNER = re.compile(
    r"(PWD|HOME|PATH|USER|TMPDIR|HOSTNAME)$|(GITHUB|RUNNER|CI)_|(.*_)?(DATE|TIME|TIMESTAMP)$"
)
"""Matches the variables that say where and when a build runs, and not what it makes."""


class Identity:
    """The identity of the build that a command tests. It grows as runs pull images and read further files."""

    def __init__(self, configurations: Sequence[Settings], source: Source | None) -> None:
        """Reads the parts, and builds the images of compose files. `source` is that of the build command, if any."""
        self._users = [each for each in configurations if each.system not in OWN_SYSTEMS]
        nodes = list_node_parts(configurations)
        builds = [each.build for each in nodes.values() if each.build]
        if source is None and builds:
            source = read_source(Path(builds[0]["context"]), Path(configurations[0].runs))
        self._source = source
        self._unpulled = {name for name, each in nodes.items() if not each.digest}
        parts = list_test_parts() | {name: each for name, each in nodes.items() if each.digest}
        first = replace(self._record(parts), options=hash_options(configurations))
        if source:
            variables = source.list_variables()
            variables |= {name: value for each in builds for name, value in each.get("args", {}).items()}
            first = replace(first, sources=source.hash(_select_settings(variables)))
        self.records = [first]
        """The parts that the settings name, and then the further ones."""
        self._hashes = dict(first.hashes)
        self._composed = {name for name, each in nodes.items() if each.build and self._is_built(each)}
        copied = (file for name in self._composed for file in _list_ignored_inputs(nodes[name]))
        self.add_inputs(map(os.path.relpath, (*list_other_files(self._users), *copied)))

    def add_inputs(self, names: Iterable[str]) -> Hashes | None:
        """Adds the files that a run has read, and the images that it has pulled. Returns the new record, if any.

        Lockstep reports these files, even if no setting names them.
        """
        own = os.path.join(gettempdir(), "sunder-")
        files = {self._name(each) for each in names if os.path.isfile(each) and not each.startswith(own)}
        parts = {name: read_part(Path(name)) for name in sorted(files - self._hashes.keys())}
        if self._unpulled:
            nodes = list_node_parts(self._users).items()
            parts |= {name: each for name, each in nodes if name in self._unpulled and each.digest}
            self._unpulled -= parts.keys()
        if not parts:
            return None
        self.records.append(record := self._record(parts))
        self._hashes |= record.hashes
        return record

    def list_changes_since(self, records: Sequence[Hashes]) -> list[str]:
        """Returns the names of the parts that have changed since an earlier command. Skips those that are missing now."""
        self.add_inputs((then := merge(records)).hashes)
        return [name for name in _list_changes(then, merge(self.records)) if name in self._hashes]

    def continues(self, saved: object) -> bool:
        """Whether attempts on an earlier build count for this one. `saved` are its `records`, as plain values."""
        try:
            then = merge(msgspec.convert(saved, list[Hashes]))
        except msgspec.ValidationError:
            return False
        self.add_inputs(then.hashes)
        now = merge(self.records)
        # If no part shows what the build command makes, equal parts do not prove that the code is the same.
        is_hidden = bool(now.sources) and not (then.built or now.built or _has_same_source(then, now))
        return _is_same(then, now, self.records[0].hashes) and not is_hidden

    def list_replaced(self) -> list[str]:
        """Returns the names of the user's parts that have changed since this command has read them."""
        now = self._hash_again()
        changed = [name for name, digest in now.items() if self._hashes.get(name, digest) != digest]
        # Each job builds these images again, and they may contain the runs so far.
        if self._source and self._composed.intersection(changed) and self._source.is_unchanged():
            return [name for name in changed if name not in self._composed]
        return changed

    def accept_rebuild(self) -> None:
        """Takes the new bytes after sunder has run the build command again."""
        self._hashes |= self._hash_again()

    def _hash_again(self) -> dict[str, str]:
        nodes = {name: each for name, each in list_node_parts(self._users).items() if each.digest}
        return {name: each.digest for name, each in (list_test_parts() | nodes).items()}

    def _name(self, file: str) -> str:
        """Returns a name for a file that does not depend on where the checkout is."""
        return (
            os.path.relpath(file) if self._source and Path(file).is_relative_to(self._source.root) else file
        )

    def _record(self, parts: Mapping[str, Part]) -> Hashes:
        return Hashes(
            hashes={name: each.digest for name, each in parts.items()},
            built=tuple(name for name, each in parts.items() if self._is_built(each)),
        )

    def _is_built(self, part: Part) -> bool:
        if (source := self._source) is None:
            return False
        if part.build:
            context = Path(part.build["context"])
            return context.is_dir() and context.resolve().is_relative_to(source.root)
        is_tagged = source.began_ns is not None and part.tagged_ns > source.began_ns
        return is_tagged or any(map(source.has_made, part.files))


class Builds:
    """Tells which campaigns of a log have tested the same build."""

    def __init__(self, started: Mapping[int, Started], records: Iterable[Hashes]) -> None:
        found = defaultdict[int, list[Hashes]](list)
        for each in records:
            found[each.campaign].append(each)
        self._named = {number: each[0].hashes for number, each in found.items()}
        self._builds = {number: _add_options(merge(each), started[number]) for number, each in found.items()}

    def list_same(self, campaign: int) -> set[int]:
        """Returns this campaign, and the earlier ones with its build."""
        earlier = (each for each in self._builds if each < campaign and campaign in self._builds)
        return {campaign, *(each for each in earlier if self._is_same(each, campaign))}

    def _is_same(self, earlier: int, later: int) -> bool:
        return _is_same(self._builds[earlier], self._builds[later], self._named[later])


def merge(records: Sequence[Hashes]) -> Hashes:
    """Returns one record with all that these say about a build."""
    return Hashes(
        hashes={name: digest for each in records for name, digest in each.hashes.items()}
        | {name: SEVERAL for each in records for name, digest in each.hashes.items() if digest == SEVERAL},
        built=tuple({name for each in records for name in each.built}),
        sources=tuple({digest for each in records for digest in each.sources}),
        options=tuple({digest for each in records for digest in each.options}),
    )


def _is_same(then: Hashes, now: Hashes, named: Iterable[str]) -> bool:
    """`named` are the parts that the settings of `now` name. Its runs may read files that earlier ones did not need."""
    if not then.hashes or {*then.options}.isdisjoint(now.options) or any(_list_changes(then, now)):
        return False
    added = {each for each in named if not each.startswith(BASE_OF)} - then.hashes.keys() - _list_aliases(now)
    return added <= {*now.built} if _has_same_source(then, now) else not added


def _list_changes(then: Hashes, now: Hashes) -> Iterator[str]:
    """Yields the names of the parts of `then` that differ in `now`, or that it lacks."""
    built = {*then.built, *now.built} if _has_same_source(then, now) else set[str]()
    for name, digest in then.hashes.items():
        is_kept = (
            digest == now.hashes.get(name)
            or name in built
            or (
                _has_same_source(then, now) and not secret_hashes.are_comparable(digest, now.hashes.get(name))
            )
            or name in _list_aliases(then)
            or (name.startswith(BASE_OF) and name not in now.hashes)
        )
        if not is_kept or SEVERAL in (digest, now.hashes.get(name)):
            yield name


def _list_aliases(build: Hashes) -> set[str]:
    """Nodes have each release twice. Returns the names of the copies whose path depends on the machine."""
    releases = {digest for name, digest in build.hashes.items() if name.startswith(RELEASES)}
    return {name for name, each in build.hashes.items() if each in releases and not name.startswith(RELEASES)}


def _has_same_source(then: Hashes, now: Hashes) -> bool:
    return not {*then.sources}.isdisjoint(now.sources)


def _add_options(build: Hashes, started: Started) -> Hashes:
    """The first version of the log has the options only in `Started`."""
    return build if build.options else replace(build, options=hash_options(started.configurations.values()))


def hash_options(configurations: Iterable[Settings]) -> tuple[str, ...]:
    def describe(settings: Settings) -> str:
        options = masking.omit_secrets({name: str(value) for name, value in settings.options})
        # The content of a file is a part, and its folder depends on the machine.
        named = {name: Path(text).name if os.path.isabs(text) else text for name, text in options.items()}
        return repr((settings.system, sorted(named.items())))

    return tuple(sorted({sha256(describe(each).encode()).hexdigest()[:16] for each in configurations}))


def _select_settings(variables: Mapping[str, str]) -> dict[str, str]:
    """Returns the variables that choose what is built. A new password or another runner makes no new build."""
    return masking.omit_secrets({name: v or "" for name, v in variables.items() if not OF_RUNNER.match(name)})


def _list_ignored_inputs(image: Part) -> list[Path]:
    """Returns the files that the Dockerfile of an image copies by name, although they are not in the source."""
    return list_ignored(Path(image.build["context"]), {*compose.list_copied(image.build)} - {"."})
