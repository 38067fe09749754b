"""Reads reports of etcd's robustness tests (github.com/etcd-io/etcd, tests/robustness/model/types.go).

A request to etcd can use several keys and compare revisions. sunder judges each key separately, so each request becomes one
or more operations for each key. To find out what a request did, `Replay` executes all requests again. The revisions in the
responses show in which order the requests took effect. All operations of a request get the same place in the history,
so that sunder also finds requests that took effect only in part.

Each revision belongs to one request that changed something. If no answered request made the change, an unanswered
request did. If several unanswered requests are possible, `Replay` searches for one that explains all later answers.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from copy import copy
from functools import partial
from itertools import chain, groupby, zip_longest
from math import inf
from typing import Any, Final, Literal, NamedTuple

import msgspec

RANGE, PUT, DELETE = "range-operation", "put-operation", "delete-operation"


class KeyAction(msgspec.Struct, frozen=True):
    """What a request did with one key. If there was no answer, it may have done nothing."""

    f: str
    key: str
    value: Any = None
    result: Any = None
    answered: bool = True
    revision: int = 0
    """For a write, the revision at which it took effect, or 0 if this is not known. For a read, the revision in its
    answer if the report contains any outdated answer, and otherwise 0."""


class _Go(msgspec.Struct, frozen=True, rename="pascal"):
    """The base of all structures that Go wrote. Their field names begin with a capital letter in the file."""


class Content(_Go, frozen=True):
    """The value of a key. For long values, reports contain only a hash."""

    value: str = ""
    hash: int = 0

    def __str__(self) -> str:
        return f"hash {self.hash}" if self.hash else self.value


class Range(_Go, frozen=True):
    start: str
    end: str = ""
    limit: int = 0
    revision: int = 0
    keys_only: bool = False


class Put(_Go, frozen=True):
    key: str = ""
    value: Content = Content()
    lease_id: int = msgspec.field(default=0, name="LeaseID")


class Delete(_Go, frozen=True):
    key: str = ""


class EtcdStep(_Go, frozen=True):
    type: str
    range: Range | None = None
    put: Put = Put()
    delete: Delete = Delete()
    key: str = ""
    """Reports from before August 2023 have this field and the following ones instead of `range`, `put` and `delete`."""
    value: Content = Content()
    lease_id: int = msgspec.field(default=0, name="LeaseID")
    with_prefix: bool = False
    limit: int = 0

    def __post_init__(self) -> None:
        if self.type in ("range", "put", "delete"):
            end = self.key[:-1] + chr(ord(self.key[-1]) + 1) if self.key else "\0"
            msgspec.structs.force_setattr(self, "type", f"{self.type}-operation")
            msgspec.structs.force_setattr(self, "range", Range(self.key, end * self.with_prefix, self.limit))
            msgspec.structs.force_setattr(self, "put", Put(self.key, self.value, self.lease_id))
        elif not self.key:
            key = self.put.key or self.delete.key or (self.range.start if self.range else "")
            msgspec.structs.force_setattr(self, "key", key)

    @property
    def write(self) -> tuple[str, str, str | None]:
        """The operation, the key and its new value."""
        return ("put", self.key, str(self.put.value)) if self.type == PUT else ("delete", self.key, None)


class Condition(_Go, frozen=True):
    key: str
    expected_revision: int = 0
    expected_version: int = 0

    @property
    def existing(self) -> bool:
        """Whether the condition requires that the key exists."""
        return self.expected_revision > 0 or self.expected_version > 0


class EtcdTransaction(_Go, frozen=True):
    conditions: list[Condition] | None = None
    operations_on_success: list[EtcdStep] | None = None
    operations_on_failure: list[EtcdStep] | None = None

    def steps(self, *, failed: bool) -> list[EtcdStep]:
        """Returns the steps that etcd executes. `failed` says whether a condition is false."""
        return (self.operations_on_failure if failed else self.operations_on_success) or []


class Lease(_Go, frozen=True):
    lease_id: int = msgspec.field(name="LeaseID")


class EtcdRequest(EtcdTransaction, frozen=True, kw_only=True):
    """A request. In old reports, the fields of a transaction are here instead of in `txn`."""

    type: Literal["range", "txn", "leaseGrant", "leaseRevoke", "defragment", "compact"]
    range: Range | None = None
    txn: EtcdTransaction | None = None
    lease_revoke: Lease | None = None

    @property
    def asked(self) -> EtcdTransaction:
        return self.txn or self

    @property
    def writes(self) -> list[EtcdStep]:
        """All steps that may write. etcd executes only some of them."""
        steps = [*self.asked.steps(failed=False), *self.asked.steps(failed=True)]
        return [step for step in steps if step.type != RANGE]

    @property
    def old(self) -> int:
        """The old revision that the request reads, or 0 if it reads the latest one."""
        return self.range.revision if self.range is not None else 0


class KeyValue(_Go, frozen=True):
    key: str = ""
    value: Content = Content()
    mod_revision: int = 0
    version: int = 0


class EtcdResult(_Go, frozen=True):
    kvs: list[KeyValue] | None = msgspec.field(default=None, name="KVs")
    deleted: int = 0


class Results(_Go, frozen=True):
    failure: bool = False
    results: list[EtcdResult] | None = None


class Response(_Go, frozen=True):
    txn: Results | None = None
    range: EtcdResult | None = None
    revision: int = 0
    client_error: str = ""
    """Why etcd refused the request. A refused request has no effect."""
    error: str = ""
    persisted: bool = False

    @property
    def lost(self) -> bool:
        """Whether the report does not show what the request did, or at which revision."""
        return bool(self.error) or self.persisted or (self.revision <= 0 and not self.client_error)

    @property
    def results(self) -> list[EtcdResult]:
        """The results of the steps."""
        return (self.txn and self.txn.results) or []


class EtcdChange(_Go, frozen=True):
    key: str
    revision: int
    type: str = PUT
    value: Content = Content()
    is_create: bool = False
    """Whether the key did not exist before."""
    prev_value: KeyValue | None = None
    """What the key held before, if the client asked for it."""


class Delivery(_Go, frozen=True):
    """One message from a watch. A progress notification says that the watch has delivered all changes up to `revision`."""

    events: list[EtcdChange] | None = None
    is_progress_notify: bool = False
    revision: int = 0
    time: int = 0


class WatchRequest(_Go, frozen=True):
    key: str = ""
    revision: int = 0
    with_prefix: bool = False


class Watched(msgspec.Struct, frozen=True):
    """The content of one message from a watch: all changes after the revision `after`, up to the revision `until`."""

    client: str
    where: dict[str, str]
    """The watched keys: either a `key`, or the `prefix` of their names."""
    time: int = 0
    after: int | None = None
    """The revision after which the watch began. None if the report does not show it."""
    until: int = 0
    changes: list[Any] | None = None
    """A list of [revision, key, value]. None if the watch delivered nothing."""

    def covers(self, key: str, revision: int) -> bool:
        """Whether the watch had to deliver a change of this key."""
        watched = key.startswith(self.where.get("prefix", key)) and key == self.where.get("key", key)
        return watched and self.after is not None and self.after < revision <= self.until


def watched(client: str, asked: WatchRequest, deliveries: list[Delivery], last: int) -> Iterator[Watched]:
    """Yields the content of each message from a watch. Messages without a time get the time `last`."""
    where = {"prefix" if asked.with_prefix else "key": asked.key}
    after = asked.revision - 1 if asked.revision else None
    for each in deliveries:
        events = each.events or ()
        changes = [[e.revision, e.key, None if e.type.startswith("delete") else str(e.value)] for e in events]
        until = max([each.revision * each.is_progress_notify, *(e.revision for e in events)])
        yield Watched(client, where, each.time or last, after, until, changes)
        after = max(after or 0, until) or None
    if not deliveries:
        yield Watched(client, where, after=after)


def previous(deliveries: list[Delivery]) -> Iterator[tuple[int, dict[str, Any], dict[str, Any]]]:
    """Yields the old values that a watch delivered together with changes.

    Each one is expressed as a read of the previous revision: (time, request, response). Leaves out values that the
    watch had already delivered as changes.
    """
    last: dict[str, str | None] = {}
    for each in deliveries:
        for event in each.events or ():
            held = event.prev_value
            before = None if held is None else str(held.value)
            if (event.is_create or before is not None) and last.get(event.key, event) != before:
                found = [] if held is None else [msgspec.to_builtins(held) | {"Key": event.key}]
                asked = {"Type": "range", "Range": {"Start": event.key, "Revision": event.revision - 1}}
                yield each.time, asked, {"Range": {"KVs": found}, "Revision": event.revision}
            last[event.key] = None if event.type.startswith("delete") else str(event.value)


def pair(asked: dict[str, Any], answer: Any) -> tuple[EtcdRequest, Response]:
    """Reads a request and its response. Raises msgspec.ValidationError if one of them has an unexpected form."""
    return msgspec.convert(asked, EtcdRequest), msgspec.convert(answer or {"Error": "no answer"}, Response)


TRIES_MAX = 200
"""The maximum number of request orders that `Replay` rejects because they do not explain all answers. After that, it
stops searching, and assumes that unanswered requests may have taken effect at any time."""


class KeyVersion(msgspec.Struct, frozen=True, eq=False):
    """What a key held after a change."""

    revision: int = 0
    number: int = 0
    """How often the key was written since it was created, or 0 if the key is missing."""
    value: str | None = None
    lease: int = 0
    before: KeyVersion | None = None

    def fulfils(self, condition: Condition) -> bool:
        if condition.expected_version:
            return self.number == condition.expected_version
        return (self.revision if self.number else 0) == condition.expected_revision

    def claimed(self, condition: Condition) -> str | None:
        """Returns the value that a key must hold to fulfil a condition, as far as it is known."""
        version: KeyVersion | None = self
        while version is not None and not version.fulfils(condition):
            version = version.before
        if version is None or (version is not self and version.value == self.value):
            number, revision = condition.expected_version, condition.expected_revision
            return f"version {number}" if number else f"revision {revision}"
        return version.value


MISSING: Final = KeyVersion()
"""The version of a key that was never written."""

UNCLEAR: Final = KeyVersion()
"""Represents any version of a key."""


class Store:
    """A model of etcd that executes requests one after the other, and compares its answers with those in the report."""

    def __init__(self, leases: Mapping[str, set[int]], *, exact: bool, counted: bool) -> None:
        """`leases` maps each key to the leases that it may have. If `exact` is False, any key may change at any time,
        because of requests that were not answered or are not in the report. `counted` says whether answers contain the
        number of deleted keys. If not, this number is 0 in all answers."""
        self.revision = 1
        self.exact = exact
        self.wrong = False
        """Whether the last answer was wrong."""
        self._leases = leases
        self._counted = counted
        self.held = dict.fromkeys(leases, MISSING)

    def copy(self) -> Store:
        other = copy(self)
        other.held = dict(self.held)
        return other

    def execute(self, request: EtcdRequest, response: Response) -> list[KeyAction]:
        """Executes a request. Returns what it did with each key. If the response is wrong, one of the returned actions
        contradicts the state of the store, so that checkers find the error."""
        self.wrong = False
        if request.range is not None:
            parts = list(self._range(request.range, response.range or EtcdResult(), request.old))
        elif request.lease_revoke is None:
            parts = list(self._transaction(request.asked, response))
        elif self.exact:
            lease = request.lease_revoke.lease_id
            parts = [self._write(key) for key, version in [*self.held.items()] if version.lease == lease]
        else:
            lease = request.lease_revoke.lease_id
            parts = [
                KeyAction("delete", key, answered=False) for key in self.held if lease in self._leases[key]
            ]
        self.revision += any(part.revision > self.revision for part in parts)
        return parts

    def _version(self, key: str, revision: float = inf) -> KeyVersion:
        """Returns what a key holds, or held at an old revision."""
        version = self.held.get(key, MISSING) if self.exact else UNCLEAR
        while version.revision > revision:
            version = version.before or MISSING
        return version

    def _read(self, key: str, value: str | None, version: KeyVersion) -> KeyAction:
        self.wrong |= value != version.value and version is not UNCLEAR
        return KeyAction("get", key, result=value)

    def _write(self, key: str, value: str | None = None, lease: int = 0) -> KeyAction:
        before = self._version(key)
        number = 0 if value is None else before.number + 1
        self.held[key] = KeyVersion(self.revision + 1, number, value, lease, before)
        return KeyAction("delete" if value is None else "put", key, value, revision=self.revision + 1)

    def _range(self, asked: Range, answer: EtcdResult, old: int = 0) -> Iterator[KeyAction]:
        shown = {found.key: found for found in answer.kvs or ()}
        keys = set(shown) if asked.end else {asked.start}
        if asked.end:
            end = chr(0x10FFFF) if asked.end == "\0" else asked.end
            if asked.limit and len(shown) >= asked.limit:
                end = max(shown, default=end)
            keys |= {key for key in self.held if asked.start <= key < end}
        for key in sorted(keys):
            version, found = self._version(key, old or inf), shown.get(key)
            value = None if found is None else str(found.value)
            if found is not None and (value == version.value or asked.keys_only):
                if version is UNCLEAR:
                    continue
                same = found.mod_revision in (0, version.revision) and found.version in (0, version.number)
                value = version.value if same and version.number else f"revision {found.mod_revision}"
            yield self._read(key, value, version)

    def _transaction(self, asked: EtcdTransaction, response: Response) -> Iterator[KeyAction]:
        conditions = [(each, self._version(each.key)) for each in asked.conditions or ()]
        holds = all(version.fulfils(each) for each, version in conditions)
        failed = not holds if response.txn is None else response.txn.failure
        if self.exact:
            for each, version in conditions:
                claim = version.value if failed and not holds else version.claimed(each)
                if failed and holds:
                    claim = "a value" if claim is None else f"a value other than {claim}"
                yield self._read(each.key, claim, version)
        steps = asked.steps(failed=failed)
        for step, result in zip_longest(steps, response.results[: len(steps)]):
            version = self._version(step.key)
            if step.range is not None and step.type == RANGE and result is not None:
                yield from self._range(step.range, result)
            elif step.type == PUT:
                yield self._write(step.key, str(step.put.value), step.put.lease_id)
            elif step.type == DELETE:
                exists = version.number > 0
                if self._counted and result is not None and bool(result.deleted) != exists:
                    if self.exact:
                        yield self._read(step.key, None if exists else "a value", version)
                    exists = not exists
                yield self._write(step.key) if exists else KeyAction("delete", step.key)


class Place(msgspec.Struct):
    """The place of an answered request, or of a message from a watch, in the order of revisions."""

    revision: int
    low: int
    """The revision just before the request took effect is at least `low` and at most `high`. They differ only if it is
    unclear whether the request changed something."""
    high: int
    begin: float
    number: int = -1
    """The position of the request in the report, or -1 for a message from a watch."""
    latest: float = inf
    """The last moment at which the request can have taken effect."""


class Executed(NamedTuple):
    number: int
    """The position of the request in the report."""
    moment: float | None
    """When the request took effect, or None if this is unclear."""
    parts: list[KeyAction]


class Progress(NamedTuple):
    """A state of the search."""

    position: int
    store: Store
    left: tuple[int, ...]
    """The unanswered requests that have not taken effect."""
    done: Any = None
    """The executed requests, as a linked list: (all earlier requests, the last request)."""


class Replay:
    """Executes the requests of a report in the order of revisions."""

    def __init__(
        self,
        requests: Sequence[tuple[EtcdRequest, Response]],
        calls: Sequence[tuple[int, int | None]],
        watched: Sequence[Watched],
    ) -> None:
        self._requests = requests
        self._calls = calls
        self._watched = watched
        unanswered = (
            i
            for i, (asked, answer) in enumerate(requests)
            if answer.lost and (asked.writes or asked.lease_revoke)
        )
        self._unanswered = tuple(sorted(unanswered, key=lambda i: calls[i][0]))
        self._counted = any(result.deleted for _, response in requests for result in response.results)
        self.exact = True
        """Whether the revisions showed the state of etcd at every request. `run` finds this out."""
        self._outdated = False
        """Whether an answer names an old revision, although a client already knew a later one."""
        self._places = self._in_order()
        unclear = [place.revision for place in self._places if place.low < place.high]
        self._unclear = len(set(unclear)) < len(unclear)
        """Whether several answered requests may have made the same change."""
        self._shown = defaultdict[int, dict[str, str | None]](dict)
        """All changes that clients saw, by revision."""
        for request, response in requests:
            for result in (response.range or EtcdResult(), *response.results):
                for found in (result.kvs or ()) if not (request.range and request.range.keys_only) else ():
                    self._shown[found.mod_revision][found.key] = str(found.value)
        self._watches: dict[str, Watched] = {}
        """For each watch, the keys and the range of revisions that its messages cover."""
        for each in watched:
            for revision, key, value in each.changes or ():
                self._shown[revision].setdefault(key, value)
            begun = self._watches.get(each.client, each)
            after = each.after if begun.after is None else begun.after
            self._watches[each.client] = Watched(
                each.client, each.where, after=after, until=max(begun.until, each.until)
            )

    def _in_order(self) -> list[Place]:
        """Returns the order in which etcd executed the requests."""
        places = [Place(w.until, w.until, w.until, w.time) for w in self._watched if w.until]
        for number, (request, response) in enumerate(self._requests):
            if response.lost or response.client_error or request.type in ("defragment", "compact"):
                continue
            revision = request.old or response.revision
            changed = self._changed(request, response)
            low, high = revision - (changed is not False), revision - (changed is True)
            # An old revision can be read at any later time.
            begin = -inf if request.old else self._calls[number][0]
            places.append(Place(revision, low, high, begin, number))
        seen: dict[int, float] = {}
        """Maps each revision to the time at which a client first received an answer with it."""
        for place in places:
            end = self._end(place)
            seen[place.revision] = min(end, seen.get(place.revision, inf))
        for place in places:
            if place.low < place.high and place.begin > seen[place.revision]:
                place.low = place.revision  # the revision existed before the request began
        places.sort(key=lambda place: (place.revision, place.low + place.high, place.begin))
        latest = inf
        known = inf
        """The first time at which any client knew a later revision than the one that the loop examines."""
        for _, several in groupby(reversed(places), key=lambda place: place.revision):
            same = list(several)
            self._outdated |= any(known < place.begin for place in same)
            known = min(known, *map(self._end, same))
        for place in reversed(places):
            place.latest = min(latest, self._end(place))
            if place.latest >= place.begin:
                latest = place.latest
        return places

    def _end(self, place: Place) -> float:
        end = place.begin if place.number < 0 else self._calls[place.number][1]
        return inf if end is None else end

    def _changed(self, request: EtcdRequest, response: Response) -> bool | None:
        """Whether an answered request changed something. Returns None if the answer does not show it."""
        if request.lease_revoke is not None:
            return None
        failed = response.txn is not None and response.txn.failure
        steps = request.asked.steps(failed=failed)
        if any(step.type == PUT for step in steps) or any(each.deleted for each in response.results):
            return True
        deletes = {step.key for step in steps if step.type == DELETE}
        conditions = request.asked.conditions or ()
        # If a transaction failed and had only one condition, this condition was false.
        existed = {
            each.key: each.existing != failed
            for each in conditions
            if not failed or (len(conditions) == 1 and not each.existing)
        }
        if any(existed.get(key) for key in deletes):
            return True
        return None if deletes - existed.keys() and not (self._counted and response.results) else False

    def run(self) -> tuple[list[KeyAction], list[Executed]]:
        """Returns the writes from before the first request, and what each request did."""
        first = min((p.high for p in self._places if p.number >= 0 and p.begin > -inf), default=1)
        # The report does not show when old values were replaced, so reads of them are left out.
        self._places = [place for place in self._places if place.number < 0 or place.revision >= first]
        earlier = self._earlier(first)
        leases = defaultdict[str, set[int]](set)
        for request, _ in self._requests:
            for step in request.writes:
                leases[step.key].add(step.put.lease_id)
        revocable = {request.lease_revoke.lease_id for request, _ in self._requests if request.lease_revoke}
        for part in earlier:
            leases[part.key] |= revocable  # the report does not show the leases of earlier writes
        new = partial(Store, leases, counted=self._counted)
        last = self._search(new(exact=True)) if first <= 1 else None
        executed: list[Executed] = []
        if last is None:
            self.exact = False
            last = self._search(new(exact=False))
            assert last is not None
            for i in self._unanswered:
                request, response = self._requests[i]
                revoked = last.store.execute(request, response) if request.lease_revoke is not None else []
                writes = [KeyAction(*step.write, answered=False) for step in request.writes]
                executed.append(Executed(i, None, [*revoked, *writes]))
        done = last.done
        while done:
            done, each = done
            executed.append(each)
        return earlier, executed[::-1]

    def _earlier(self, first: int) -> list[KeyAction]:
        """Returns the writes at the revision `first` and at earlier revisions. The report may not contain the requests
        that made them."""
        writes = [
            KeyAction("put", key, value, revision=revision)
            for revision in sorted(self._shown)
            if 0 < revision <= first
            for key, value in self._shown[revision].items()
            if value is not None
        ]
        kept = {
            (found.key, found.mod_revision)
            for request, response in self._requests
            if (request.old or response.revision) >= first
            for result in (response.range or EtcdResult(), *response.results)
            for found in result.kvs or ()
        }
        last = {part.key: part.revision for part in writes}
        # If no later answer contains the last write of a key, the key may have been deleted.
        return writes + [
            KeyAction("delete", key, answered=False) for key in last if (key, last[key]) not in kept
        ]

    def _search(self, store: Store) -> Progress | None:
        """Searches for an order of the requests that explains all answers, and returns the state after the last
        request. If there is no such order, uses the first order that it tried.

        Returns None after TRIES_MAX wrong orders, or if it cannot try all orders of the answered requests.
        """
        others = deque[Iterator[Progress]](maxlen=TRIES_MAX)  # the search stops before it needs more

        def first(states: Iterator[Progress]) -> Progress:
            """Returns the first state, and remembers the others."""
            state = next(states)
            if (second := next(states, None)) is not None:
                others.append(chain([second], states))
            return state

        now = Progress(0, store, self._unanswered if store.exact else ())
        wrong: list[Progress] = []
        while now.position < len(self._places):
            now = first(self._next(now))
            if now.store.wrong:
                wrong.append(now)
                if len(wrong) > TRIES_MAX or (not others and store.exact and self._unclear):
                    return None
                if not others:
                    break
                now = first(others.pop())
        else:
            return now
        now = wrong[0]  # no order explains all answers
        while now.position < len(self._places):
            now = next(self._next(now))
        return now

    def _next(self, now: Progress) -> Iterator[Progress]:
        """Yields the possible next states. The first one is the most likely."""
        place = self._places[now.position]
        options = self._options(now, place)
        # If revisions are missing before the next answer, an unanswered request probably made these changes.
        is_missing = place.number < 0 or now.store.revision < place.low
        yield (is_missing and next(options, None)) or self._execute(now, place)
        yield from options

    def _options(self, now: Progress, place: Place) -> Iterator[Progress]:
        """Yields the possible states after the next revision, if it belongs to an unanswered request."""
        revision = now.store.revision + 1
        shown = self._shown.get(revision, {}).items()
        for i in now.left if revision <= place.high else ():
            request, response = self._requests[i]
            if self._calls[i][0] > place.latest:
                break
            if request.writes and not shown <= {step.write[1:] for step in request.writes}:
                continue
            store = now.store.copy()
            parts = store.execute(request, response)
            if self._fits(revision, parts):
                left = tuple(j for j in now.left if j != i)
                done = now.done, Executed(i, place.latest, parts)
                yield Progress(now.position, store, left, done)

    def _fits(self, revision: int, parts: list[KeyAction]) -> bool:
        """Whether a request changed something at this revision, and its changes match those that clients saw."""
        changes = {part.key: part.value for part in parts if part.revision == revision}
        shown = self._shown.get(revision, {})
        return (
            bool(changes)
            and all(key in changes and changes[key] == shown[key] for key in shown)
            and not any(
                each.covers(key, revision)
                for key in changes.keys() - shown
                for each in self._watches.values()
            )
        )

    def _execute(self, now: Progress, place: Place) -> Progress:
        """Executes the next answered request."""
        # If the request may change the store, use a copy, because the search may return to the current state.
        store = now.store.copy() if now.store.revision < place.high else now.store
        position = now.position + 1
        if place.number < 0:
            store.wrong = store.revision < place.revision
            return now._replace(position=position, store=store)
        request, response = self._requests[place.number]
        possible = place.low <= store.revision <= place.high
        if not possible and not request.old:
            store.revision = place.low
        before = store.revision
        parts = store.execute(request, response)
        if self._outdated and not request.old:
            parts = [
                msgspec.structs.replace(part, revision=place.revision) if part.f == "get" else part
                for part in parts or [KeyAction("get", "etcd")]
            ]
        if store.exact and store.revision > before:
            store.wrong |= not self._fits(store.revision, parts)
        if store.exact and not request.old and not (possible and store.revision <= place.revision):
            parts.append(KeyAction("get", "etcd", result=f"revision {place.revision}"))
            store.wrong = True
        ordered = place.latest >= place.begin and (store.exact or place.low == place.high)
        moment = place.latest if ordered else None
        return Progress(position, store, now.left, (now.done, Executed(place.number, moment, parts)))
