"""Keeps what each replica read has found, for the report of a red run, and chooses the keys that are worth another read."""

from collections.abc import Sequence

import msgspec

from sunder.harness.core.replicas.ledger import Ledger
from sunder.harness.core.spec.inspector import POLLS_BYTES_MAX
from sunder.history import capture

UNSETTLED_KEYS_MAX, SETTLED_KEYS_MAX, LATEST_KEYS_MAX = 12, 2, 200
"""Each turn reads at most so many keys of each kind on one node, among the keys with the latest writes."""


class Polls:
    def __init__(self) -> None:
        self._saved = capture.Capture(POLLS_BYTES_MAX)
        self._ids: dict[str, dict[str, Sequence[int | str]]] = {}
        self._asked_ns: dict[tuple[str, str], int] = {}

    def add(
        self, node: str, key: str, copy: tuple[Sequence[int | str], bool], asked_ns: int, answered_ns: int
    ) -> None:
        """`copy` has the ids of the values, and whether the clock is truncated."""
        self._saved.add(capture.Event(asked_ns, "note", node, key, msgspec.json.encode(copy), answered_ns))
        self._ids.setdefault(key, {})[node] = copy[0]
        self._asked_ns[node, key] = asked_ns

    def choose_keys(self, node: str, ledger: Ledger, replicas: dict[str, tuple[str, ...]]) -> list[str]:
        """Returns the keys that may be changing on a node, and a few others. Those with the oldest read come first."""
        unsettled, settled = list[str](), list[str]()
        latest = ledger.list_latest(LATEST_KEYS_MAX)
        for key in sorted(latest, key=lambda key: self._asked_ns.get((node, key), -1)):
            if key not in replicas or node in replicas[key]:
                is_new = latest[key] >= self._asked_ns.get(
                    (node, key), -1
                )  # also while the write is in progress
                differs = len({*map(tuple, self._ids.get(key, {}).values())}) > 1
                (unsettled if is_new or differs else settled).append(key)
        return unsettled[:UNSETTLED_KEYS_MAX] + settled[:SETTLED_KEYS_MAX]

    def pack(self) -> bytes:
        return capture.pack(self._saved.encode(), 0) if self._saved.events else b""
