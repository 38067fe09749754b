"""What the workloads on registers share: the levels that a register can guarantee, and its check in `sunder try`."""

import re
from collections.abc import Mapping
from typing import Any, cast

from sunder.checkers.guarantees import SESSION_KINDS
from sunder.checkers.registers.overwrites import BY_TIMESTAMPS, IN_REAL_TIME, IN_SESSIONS, UNORDERED
from sunder.checkers.registry import CHECKERS, read_level
from sunder.history.durations import duration_seconds
from sunder.history.generator import Ask
from sunder.workloads.workload import Declaration, Perform

ONE_VALUE = ("causal", "sequential", "ordered-sequential", "regular", "linearizable")
"""The levels of registers that always hold a single value."""

REGISTER_LEVELS = ("no-lost-writes", "converges", "eventual", *SESSION_KINDS, "session", *ONE_VALUE)
"""What a register can guarantee (docs/reference/clients.md)."""

SYNONYMS = {
    "convergence": "converges",
    "convergent": "converges",
    "eventually-consistent": "eventual",
    "sessions": "session",
    "session-guarantees": "session",
    "read-my-writes": "read-your-writes",
    "linearizability": "linearizable",
}

SIBLING_LIMITS = {
    "siblings_max": re.compile(r"\s*at[\s_-]+most\s+([1-9]\d{0,8})\s+siblings?\s*"),
    "clock_entries": re.compile(r"\s*clocks[\s_-]+of\s+([1-9]\d{0,8})\s+entr(?:y|ies)\s*"),
}


def declare_like_register(name: str, checker: str, database: Declaration) -> dict[str, Any]:
    """Returns the guarantees of a workload that keeps its data in registers. Raises ValueError if its level is not valid.

    They are those of the workload `register`, unless the database declares a level for this one. That may be the level
    of a register, or a level or the parameters of `checker`. The result has `checker` only if a declaration sets it.
    """
    own = database.levels.get(name)
    if own is None:
        return declare_register("register", database)
    if isinstance(own, dict | bool):
        return _declare_beside(checker, own, database)
    try:
        found = declare_register(name, database)
    except ValueError as problem:
        try:
            return _declare_beside(checker, own, database)
        except ValueError as other:
            if CHECKERS[checker].levels:
                raise ValueError(f"{other}, or the level of a register") from None
            raise problem from None
    return found | ({checker: read_level(checker, own)} if own in CHECKERS[checker].levels else {})


def _declare_beside(checker: str, level: Any, database: Declaration) -> dict[str, Any]:
    """Returns the guarantee of one checker, and those of the workload `register` that cannot contradict it."""
    usual = declare_register("register", database)
    kept = {name: each for name, each in usual.items() if database.keeps_siblings or name == "convergence"}
    return kept | {checker: read_level(checker, level)}


def declare_register(name: str, database: Declaration) -> dict[str, Any]:
    """Returns the guarantees of the workload with this name. Raises ValueError if its level is not valid."""
    siblings = database.keeps_siblings
    declared = database.levels.get(name, "eventual" if siblings else "linearizable")
    if isinstance(declared, dict | bool):
        return {"linearizability": read_level("linearizability", declared)}
    levels, seconds_max, limits = register_levels(declared)
    if limits and not siblings:
        raise ValueError("it limits the siblings, but `write` takes no context, so the database keeps none")
    if siblings and (single := [level for level in ONE_VALUE if level in levels]):
        raise ValueError(
            f"a {single[0]} register has one value, but `write` takes a context, so the database keeps siblings: "
            "guarantee `eventual`, and perhaps `session`"
        )
    found: dict[str, Any] = {}
    converges = database.replicas_agree or bool(levels & {"converges", "eventual"})
    if converges and database.compares_replicas:
        found["convergence"] = {"after": "replication"} | (
            {"seconds_max": seconds_max} if seconds_max else {}
        )
    if levels & {"regular", "linearizable"}:
        found["linearizability"] = "linearizable" in levels or {"consistency": "regular"}
    if levels & {"sequential", "ordered-sequential"}:
        found["sequential"] = "ordered-sequential" if "ordered-sequential" in levels else True
    if "causal" in levels:
        found["causal"] = True
    if kinds := [kind for kind in SESSION_KINDS if levels & {kind, "session"}]:
        found["sessions"] = {"kinds": kinds}
    if siblings:
        found |= {"lost_writes": "causal", "siblings": limits or True}
        found |= {"resurrection": True} if converges else {}
    elif levels & {"no-lost-writes", "ordered-sequential"}:
        found["lost_writes"] = IN_REAL_TIME
    elif "linearizability" not in found and "eventual" in levels:
        found["lost_writes"] = BY_TIMESTAMPS if database.orders_by_clocks else IN_REAL_TIME
    elif "linearizability" not in found:
        found["lost_writes"] = UNORDERED if levels == {"converges"} else IN_SESSIONS
    return found


def register_levels(guarantee: Any) -> tuple[set[str], float | None, dict[str, int]]:
    """Returns the levels in the guarantee of a register, its limit for the convergence time in seconds, and the
    options of its `SiblingGuarantee`. Raises ValueError if the guarantee is not valid.

    >>> levels, seconds, siblings = register_levels("No lost writes, converges within 10 s, at most 5 siblings")
    >>> sorted(levels), seconds, siblings
    (['converges', 'no-lost-writes'], 10.0, {'siblings_max': 5})
    """
    parts = cast("list[Any]", guarantee) if isinstance(guarantee, list | tuple | set) else [guarantee]
    levels, seconds_max, limits = set[str](), None, dict[str, int]()
    for part in re.split(r",(?: *and\b)?|\band\b", ",".join(map(str, parts)).lower()):
        if found := {
            name: int(said[1]) for name, form in SIBLING_LIMITS.items() if (said := form.fullmatch(part))
        }:
            limits |= found
            continue
        words, limited, time = part.partition("within")
        level = "-".join(re.findall(r"[^\s_-]+", words)).removesuffix("-consistency")
        level = SYNONYMS.get(level, level)
        if level not in REGISTER_LEVELS:
            raise ValueError(
                f"{part.strip()!r} is unknown; use one or more of {', '.join(REGISTER_LEVELS)}, "
                'as in "no lost writes, converges within 10 s" or "eventual, at most 5 siblings"'
            )
        if limited:
            seconds_max = duration_seconds(re.sub(r"\s", "", re.sub(r"seconds?", "s", time)))
            if level not in ("converges", "eventual") or not 0 < seconds_max <= 86_400:
                raise ValueError(
                    f'{part.strip()!r} is no possible limit; write one as in "converges within 10 s"'
                )
        levels.add(level)
    return levels or {"eventual"}, seconds_max, limits


async def try_new_key(perform: Perform, guarantees: Mapping[str, Any], *, compares: bool) -> None:
    """Raises ValueError if the client misreports a key that was never written."""
    guaranteed = guarantees.get("linearizability")
    initial = cast("dict[str, Any]", guaranteed).get("initial") if isinstance(guaranteed, dict) else None
    wanted = "no value (None, or null in JSON)" if initial is None else initial
    read = await perform(0, Ask("get", "new"))
    if read.type != "ok":
        raise ValueError(
            f"`read` of a key that was never written failed, but should return {wanted}: {read.error}"
        )
    if read.value != [each for each in (initial,) if each is not None]:
        raise ValueError(
            f"`read` of a key that was never written returned {next(iter(read.value), None)!r}, but should return {wanted}. If all "
            "keys begin with a value, add it to `guarantees`, such as {'register': {'initial': 0}}."
        )
    if compares and (await perform(0, Ask("cas", "new", (1, 2)))).type == "ok":
        raise ValueError("`cas` of a key that did not hold `old` succeeded, but should return False")
