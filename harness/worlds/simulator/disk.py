"""A simulated disk with a page cache. A power loss destroys some of the writes that were not synced.

Appends go to the page cache. `fsync` takes simulated time and makes earlier writes durable. `fsync_dir` makes new,
changed and deleted file names durable.

A killed process leaves the page cache intact. A power loss keeps only a random subset of the unsynced writes. If a
write in the middle of a file is lost, that part reads as zeros. Some writes are torn: only some of their 512-byte
sectors survive.
"""

from collections.abc import Callable
from heapq import heappush

from sunder.harness.worlds.simulator.future import Future
from sunder.harness.worlds.simulator.loop import Gate, SimLoop
from sunder.harness.worlds.simulator.trace import Trace
from sunder.history.capture import WRITE_BYTES_MAX, Event, FileKind
from sunder.machine.draws import Draws, Latencies, moment, table_of
from sunder.store.runtime import DiskError

SECTOR_BYTES = 512

SYNC_NS = table_of(((0, 200_000), (700, 500_000), (990, 2_000_000), (1000, 8_000_000)))
"""The duration of a sync. It is usually less than 0.5 ms, but can be up to 8 ms, as on an SSD."""

DIRECTORY = "."
"""The name of the directory in a capture."""

READ_BYTES = 4096
"""The size of an unreadable sector."""

SPELL_NS = 2_000_000_000
BUSY_ONE_IN = 4
BUSY_FACTOR = 20
"""The factor by which each sync takes longer while the disk is busy. A disk is busy for about a quarter of the time.

Without busy periods, a power loss would rarely find unsynced writes.
"""

_TRUNCATE = b""
"""Marks a write that truncates the file at its offset. All other writes have content."""


class _File:
    """A file with its cached content, its durable content, and the writes that are not durable yet."""

    __slots__ = ("cache", "durable", "synced", "unreadable", "writes")

    def __init__(self, content: bytes = b"") -> None:
        self.cache = bytearray(content)
        self.durable = bytearray(content)
        self.writes: list[tuple[int, bytes]] = []
        """(offset, content) of each write that is not durable yet."""
        self.synced = 0
        """The total number of writes that became durable, or that a failed fsync dropped."""
        self.unreadable: set[int] = set()
        """The numbers of the sectors that cannot be read."""

    def write(self, offset: int, content: bytes) -> None:
        _apply(self.cache, offset, content)
        self.writes.append((offset, content))

    def sync(self, upto: int, *, failed: bool = False) -> None:
        """Makes the first `upto` writes durable. If the sync has `failed`, drops them instead."""
        count = max(0, upto - self.synced)
        for offset, content in () if failed else self.writes[:count]:
            _apply(self.durable, offset, content)
        del self.writes[:count]
        self.synced += count


def _apply(image: bytearray, offset: int, content: bytes) -> None:
    if content is _TRUNCATE:
        del image[offset:]
    elif offset == len(image):
        image += content
    else:
        if len(image) < offset:
            image.extend(bytes(offset - len(image)))
        image[offset : offset + len(content)] = content


class Platter:
    """One node's disk. It outlives the node's processes."""

    def __init__(self, node: str, draws: Draws) -> None:
        self.node = node
        self.names: dict[str, _File] = {}
        self.durable_names: dict[str, _File] = {}
        self.pending: list[Callable[[dict[str, _File]], None]] = []
        """Name changes that are not durable yet."""
        self.pending_applied = 0
        self.factor = 1
        """How much slower syncs are because of other work on the disk: BUSY_FACTOR while the disk is busy, and
        otherwise 1."""
        self.spell_ends_ns = 0
        self.slowed_by = 1
        """The factor by which a fault slows down syncs."""
        self.fsyncs_to_fail = 0
        """The number of fsyncs that will still fail because of a fault."""
        self.full = False
        """Whether a fault has filled the disk."""
        self.late = self.failed = self.refused = 0
        """The numbers of slow syncs, failed syncs and refused appends since the last repair."""
        self.latencies = Latencies(draws.seed, SYNC_NS, "fsync", node)
        self.draws = draws

    def sync_ns(self, now_ns: int) -> int:
        """Returns the duration of a sync that begins now."""
        if now_ns >= self.spell_ends_ns:
            spell = now_ns // SPELL_NS
            self.factor = BUSY_FACTOR if self.draws.one_in(BUSY_ONE_IN, "busy", self.node, spell) else 1
            self.spell_ends_ns = (spell + 1) * SPELL_NS
        if self.slowed_by > 1:
            self.late += 1
        return self.latencies(now_ns) * self.factor * self.slowed_by

    @property
    def is_healthy(self) -> bool:
        """Whether no fault slows the disk down or makes it fail."""
        return not (self.full or self.fsyncs_to_fail) and self.slowed_by == 1

    def count_unsynced(self) -> int:
        """The number of writes and name changes that are not durable."""
        files = {id(file): file for file in (*self.names.values(), *self.durable_names.values())}
        return sum(len(file.writes) for file in files.values()) + len(self.pending)

    def at_risk(self) -> int:
        """The number of unsynced writes in files whose names are durable."""
        return sum(len(file.writes) for file in self.durable_names.values())

    def power_loss(self, now_ns: int = 0, *, written_back: bool = True) -> int:
        """Simulates a power loss. A random part of the unsynced writes and name changes survives.

        If `written_back` is false, no unsynced writes survive. Returns the number of lost or damaged changes.
        """
        draws, identity = self.draws, (self.node, moment(now_ns))
        lost = 0
        for k, change in enumerate(self.pending):
            if draws.one_in(2, "power-name", *identity, k):
                change(self.durable_names)
            else:
                lost += 1
        self.pending_applied += len(self.pending)
        self.pending.clear()
        at_stake = 0
        for file in self.durable_names.values():
            # The random numbers for a file depend on its position among the files with unsynced writes, not on its
            # name, because the name may depend on earlier writes.
            at_stake += bool(file.writes)
            of_file = (*identity, at_stake)
            # If `mood` is 0, all writes are lost. If it is 1, all survive. Otherwise, a random subset survives.
            mood = draws.below(8, "power-mood", *of_file) if written_back else 0
            for k, (offset, content) in enumerate(file.writes):
                if mood == 0 or (mood > 1 and draws.one_in(3, "power-write", *of_file, k)):
                    lost += 1
                elif mood > 1 and content and draws.one_in(2, "power-torn", *of_file, k):
                    lost += self._tear(file.durable, offset, content, (*of_file, k))
                else:
                    _apply(file.durable, offset, content)
            file.synced += len(file.writes)
            file.writes.clear()
            file.cache = bytearray(file.durable)
        self.names = dict(self.durable_names)
        return lost

    def snapshot(self) -> dict[str, bytes]:
        """Returns a copy of all files, including unsynced writes."""
        return {name: bytes(file.cache) for name, file in self.names.items()}

    def put_back(self, snapshot: dict[str, bytes]) -> None:
        """Replaces all files with those of the snapshot, which are durable immediately. Stop the node's process first."""
        self.pending_applied += len(self.pending)
        self.pending.clear()
        self.names = {name: _File(content) for name, content in snapshot.items()}
        self.durable_names = dict(self.names)

    def rot(self, flips: int, *, unreadable: bool, now_ns: int = 0) -> list[str]:
        """Flips `flips` random bits of durable content. Returns a description of each damaged place.

        If `unreadable` is True, makes the sectors at these places unreadable instead. Reads see the damage immediately,
        because the page cache is damaged too.
        """
        found: list[str] = []
        for flip in range(flips):
            rotten = [(name, file) for name, file in sorted(self.names.items()) if file.durable]
            if not rotten:
                break
            at = self.draws.below(
                sum(len(f.durable) for _, f in rotten), "rot", self.node, moment(now_ns), flip
            )
            name, file = rotten[0]
            for name, file in rotten:  # noqa: B007 # ends at the file that contains the byte
                if at < len(file.durable):
                    break
                at -= len(file.durable)
            if unreadable:
                file.unreadable.add(at // READ_BYTES)
                found.append(f"{name} sector {at // READ_BYTES}")
            else:
                bit = 1 << self.draws.below(8, "rot-bit", self.node, moment(now_ns), flip)
                file.durable[at] ^= bit
                if at < len(file.cache):
                    file.cache[at] ^= bit
                found.append(f"{name} byte {at}")
        return found

    def _tear(self, durable: bytearray, offset: int, content: bytes, write: tuple[object, ...]) -> bool:
        """Writes some of the content's sectors, chosen at random. Returns whether any sector was left out."""
        torn = False
        start = offset
        end = offset + len(content)
        while start < end:
            stop = min(end, start // SECTOR_BYTES * SECTOR_BYTES + SECTOR_BYTES)
            if self.draws.one_in(2, "power-sector", *write, (start - offset) // SECTOR_BYTES):
                _apply(durable, start, content[start - offset : stop - offset])
            else:
                torn = True
            start = stop
        return torn


class SimDisk:
    """Gives one node process access to its disk. Implements store.runtime.Disk."""

    __slots__ = ("_capture", "_code", "_gate", "_loop", "_platter", "_trace_add")

    def __init__(self, loop: SimLoop, gate: Gate, platter: Platter, trace: Trace) -> None:
        self._loop = loop
        self._gate = gate
        self._platter = platter
        self._trace_add = trace.add
        self._capture = trace.capture
        self._code = trace.code(f"fsync {platter.node}")

    def _file(self, name: str) -> _File:
        file = self._platter.names.get(name)
        if file is None:
            raise DiskError(f"no file {name!r}")
        return file

    def names(self) -> list[str]:
        return sorted(self._platter.names)

    def size(self, name: str) -> int:
        return len(self._file(name).cache)

    def read(self, name: str, offset: int = 0, size: int = -1) -> bytes:
        file = self._file(name)
        content = file.cache
        if file.unreadable:
            end = len(content) if size < 0 else min(offset + size, len(content))
            sectors = range(offset // READ_BYTES, -(-end // READ_BYTES))
            if not file.unreadable.isdisjoint(sectors):
                raise DiskError(f"cannot read {name}: Input/output error")
        return bytes(content[offset:] if size < 0 else content[offset : offset + size])

    def append(self, name: str, content: bytes) -> None:
        platter = self._platter
        if platter.full:
            platter.refused += 1
            short = platter.draws.below(
                len(content) + 1, "short-write", platter.node, moment(self._loop.now_ns)
            )
            platter.full = False
            self.append(name, content[:short])
            platter.full = True
            raise DiskError(f"cannot append to {name}: no space left on device")
        file = platter.names.get(name)
        if file is None:
            file = platter.names[name] = _File()
            created = file
            self._note("open", name, size=0)

            def create(names: dict[str, _File]) -> None:
                names[name] = created

            platter.pending.append(create)
        if content:
            offset = len(file.cache)
            file.write(offset, bytes(content))
            if self._capture:
                now_ns, kept = self._loop.now_ns, content[:WRITE_BYTES_MAX]
                self._capture.add(
                    Event(now_ns, "write", platter.node, name, kept, None, None, offset, len(content))
                )

    def truncate(self, name: str, size: int) -> None:
        file = self._file(name)
        if size < len(file.cache):
            self._note("truncate", name, offset=size, size=len(file.cache) - size)
            file.write(size, _TRUNCATE)
        elif size > len(file.cache):
            file.write(len(file.cache), bytes(size - len(file.cache)))

    def rename(self, old: str, new: str) -> None:
        file = self._file(old)
        platter = self._platter
        self._note("rename", new, old, size=len(platter.names[new].cache) if new in platter.names else 0)
        del platter.names[old]
        platter.names[new] = file

        def rename(names: dict[str, _File]) -> None:
            if names.get(old) is file:
                del names[old]
            names[new] = file

        platter.pending.append(rename)

    def unlink(self, name: str) -> None:
        file = self._file(name)
        self._note("unlink", name, size=len(file.cache))
        del self._platter.names[name]

        def unlink(names: dict[str, _File]) -> None:
            if names.get(name) is file:
                del names[name]

        self._platter.pending.append(unlink)

    def _note(self, kind: FileKind, name: str, old: str = "", *, offset: int = 0, size: int) -> None:
        """Adds an event to the capture. It destroys `size` bytes of the file."""
        if self._capture:
            now_ns, node = self._loop.now_ns, self._platter.node
            self._capture.add(Event(now_ns, kind, node, name, old.encode(), now_ns, None, offset, size))

    def fsync(self, name: str) -> Future:
        file = self._file(name)
        loop = self._loop
        done = Future(loop.ready, self._gate.failed)
        when_ns = loop.now_ns + self._platter.sync_ns(loop.now_ns)
        upto = file.synced + len(file.writes)
        ended = self._finish_sync
        if self._platter.fsyncs_to_fail:
            self._platter.fsyncs_to_fail -= 1
            ended = self._sync_failed
        event = Event(loop.now_ns, "sync", self._platter.node, name)
        if self._capture:
            self._capture.add(event)
        heappush(loop.heap, (when_ns, loop.sequence(), ended, (file, upto, done, event), self._gate))
        return done

    def _sync_failed(self, file: _File, upto: int, done: Future, event: Event) -> None:
        """Drops the writes of a failed sync. As on Linux, later syncs do not report the error again."""
        self._platter.failed += 1
        file.sync(upto, failed=True)
        done.set_exception(DiskError("cannot fsync: Input/output error"))

    def _finish_sync(self, file: _File, upto: int, done: Future, event: Event) -> None:
        # To save time, add only the last synced write to the trace. If two runs differ in an earlier write, they also
        # differ in a frame or response, and the trace contains all frames and responses.
        covered = file.writes[upto - file.synced - 1][1] if upto > file.synced else b""
        self._trace_add((self._loop.now_ns, self._code, covered))
        file.sync(upto)
        event.done_ns = self._loop.now_ns
        done.set_result()

    def fsync_dir(self) -> Future:
        platter = self._platter
        loop = self._loop
        done = Future(loop.ready, self._gate.failed)
        upto = platter.pending_applied + len(platter.pending)
        when_ns = loop.now_ns + platter.sync_ns(loop.now_ns)
        event = Event(loop.now_ns, "sync", platter.node, DIRECTORY)
        if self._capture:
            self._capture.add(event)
        loop.post_ns(when_ns, self._names_synced, upto, done, event, gate=self._gate)
        return done

    def _names_synced(self, upto: int, done: Future, event: Event) -> None:
        platter = self._platter
        event.done_ns = self._loop.now_ns
        covered = max(0, upto - platter.pending_applied)
        for change in platter.pending[:covered]:
            change(platter.durable_names)
        del platter.pending[:covered]
        platter.pending_applied += covered
        self._trace_add((self._loop.now_ns, self._code, b"names %d" % covered))
        done.set_result()
