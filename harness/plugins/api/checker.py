"""The checker `api`: concurrent calls must answer as they do in some serial order on the same database.

The method is that of Line-Up (Burckhardt et al., PLDI 2010). The history has the serial runs, so no database is needed.
"""

import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import combinations, combinations_with_replacement, takewhile
from operator import eq
from typing import Any, NamedTuple

import msgspec

from sunder.checkers.guarantees import guarantee_of
from sunder.checkers.health.errors import OF_CLIENT, describe_error
from sunder.checkers.health.excuses import Excuses
from sunder.checkers.kinds import Kind
from sunder.checkers.scope import Scope
from sunder.checkers.verdict import (
    Anomaly,
    Checker,
    Proof,
    Verdict,
    and_more,
    anomaly,
    conclude,
    how_often,
    mark_met,
    mark_unmet,
    mark_untested,
    readable,
)
from sunder.harness.plugins.api import accepted, differences
from sunder.harness.plugins.api.accepted import Proposal
from sunder.harness.plugins.api.cases import (
    BURST_MAX,
    CASE,
    REREAD,
    REREADS_MIN,
    SERIAL,
    SHOWN_MAX,
    STEP,
    Answer,
    Answers,
    ApiGuarantee,
    Case,
    Serial,
    SerialRun,
    Step,
    is_unique,
    list_orders,
    name_error,
    show,
)
from sunder.harness.plugins.api.serial import Comparison, Failure, Seen, Specification
from sunder.harness.plugins.api.varying_fields import (
    MISSING,
    RELATIVE,
    Leaf,
    Raised,
    list_scalars,
    name_field,
)
from sunder.harness.plugins.api.write_effects import Effects
from sunder.history import plural
from sunder.history.errors import classify_text
from sunder.history.history import History, Operation, Undecidable
from sunder.history.op import Header, Process
from sunder.timeline.operations import identify_client

NAMES_MAX, FIELDS_MAX, EXCERPT_MAX = 6, 3, 60


class Tested(NamedTuple):
    """A case of the history."""

    seen: Seen
    op: Operation
    reread: Operation | None


class Api(Checker):
    name = "api"
    claim = "concurrent calls answer as they would one after another"
    guarantee = bool | ApiGuarantee
    only_if_guaranteed = True
    kinds = {
        "api": claim,
        "effects": "the answers that are compared show the effects of writes",
        "rules": "the user has accepted a rule for each field that varies",
        "exceptions": "a serial run, a fault or the user explains each exception of a call",
        "writes": "each write changes what a read returns",
        "conditions": "each condition of a write is both met and refused",
        "pairs": "every operation answers, and every pair of them runs at once",
        "difference": "the reference answers the same, but {}",
    }
    rank = (
        "no-serial-order",
        Kind("changed", "Read changed without a write"),
        Kind("differs", "Differs from the reference"),
    )
    sorts_anomalies = True

    @classmethod
    def list_obligations(cls, header: Header) -> list[str]:
        declared: Any = header.guarantees.get(cls.name)
        is_recent = isinstance(declared, dict) and "accepted" in declared
        return [
            *(["rules"] if is_recent else []),
            cls.name,
            "effects",
            "pairs",
            *(["exceptions", "writes", "conditions"] if is_recent else []),
        ]

    @classmethod
    def list_files(cls, verdict: Verdict) -> dict[str, str]:
        content = accepted.format_reasons(verdict.evidence.get("proposed", {}).items())
        return {accepted.FILE: content} if content else {}

    @classmethod
    def list_linked_nodes(cls, history: History) -> Iterator[str]:
        """Yields the nodes that returned a value that was written through another node, and those other nodes."""
        for each in read_cases(history)[0]:
            case, writers = each.seen.case, dict[Any, str]()
            for i, answer in sorted(each.seen.answers.items()):
                writers |= {
                    text: answer.node for text in list_scalars(case.calls[i].arguments) if is_unique(text)
                }
            for answer in (*each.seen.answers.values(), *each.seen.later.values()):
                for text in list_scalars(answer.value) if answer.type == "ok" else ():
                    if is_unique(text) and writers.get(text, answer.node) != answer.node:
                        yield from (answer.node, writers[text])

    @classmethod
    def describe(cls, verdict: Verdict) -> dict[str, str]:
        from sunder.harness.plugins.api.report_section import describe_api

        return {"API": describe_api(verdict)}

    def check(self, history: History) -> Verdict:
        try:
            return self._judge(history)
        except RecursionError:
            raise Undecidable("a call or an answer is nested too deeply") from None
        except msgspec.ValidationError as problem:
            raise Undecidable(f"a step or a repeated read is malformed: {problem}") from None

    def _judge(self, history: History) -> Verdict:
        declared, tested, known = read_guarantee(history.header), *read_cases(history)
        explained, anomalies, judged = 0, list[Anomaly](), list[Seen]()
        for each in tested:
            if known.is_explained(each.seen):
                explained += 1
            elif nearest := known.find_refutation(each.seen):
                anomalies.append(_explain(each, nearest, known))
            else:
                continue
            judged.append(each.seen)
        kinds, pairs = _find_kinds(tested, known), _count_pairs(judged)
        loose = _list_loose_fields(known)
        scope = Scope.of_answers(history)
        proofs = [
            _prove_comparison(history) or _prove_orders(known, explained, len(tested) - len(judged), scope),
            _prove_effects(known, scope),
            _prove_coverage(declared, tested, pairs, scope),
        ]
        proposed: dict[str, str] = {}
        if declared.accepted is not None:
            failures = _list_unexplained(history, tested, known)
            has_stopped = bool(anomalies or known.variation.random)
            anomalies += _find_unreadable(history, failures, known)
            for name, (proposals, advice, met) in _examine(history, declared, known, failures).items():
                if has_stopped and name != "rules":
                    proofs.append(
                        mark_unmet(name, "the run stopped looking, because answers contradict each other")
                    )
                    continue
                proposed |= dict(proposals)
                proofs.append(
                    accepted.leave_open(name, proposals, advice) if proposals else mark_met(name, met, scope)
                )
        unpaired = [f"{a} beside {b}" for a, b in _list_pairs(declared) if not pairs[a, b]] if pairs else []
        evidence: dict[str, Any] = {
            "cases": len(tested),
            "serial_runs": sum(
                len(runs) for case in known.cases.values() for runs in known.list_runs(case).values()
            ),
            "pairs": [[a, b, pairs[a, b]] for a, b in _list_pairs(declared)] if pairs else [],
            "varying": {name_field(field): rule for field, rule in sorted(known.variation.rules.items())}
            | dict.fromkeys(map(name_field, sorted(known.variation.unordered)), "unordered"),
            "proposed": proposed,
            "refused": _count_refusals(tested),
            "differences": {kind: count for kind, (count, _) in kinds.items()},
        }
        if compared := sum(_is_compared(each.seen.case, known) for each in tested):
            found = f"{plural.count(len(kinds), 'kind')} of" if kinds else "no"
            evidence["summary"] = f"{found} difference in {plural.count(compared, 'case')}"
        lost, unread = _list_lost_cases(history), sum(_is_unread(each.seen) for each in tested)
        exempt = [each for each in declared.accepted or () if each.endswith(accepted.EXEMPTIONS)]
        not_judged = [
            lost
            and f"{len(lost):,} of {plural.count(len(lost) + len(tested), 'case')}, "
            f"because calls got no answer, such as {_read_error(lost[0])}",
            loose and f"{_name_some(loose)}, because equal runs differ there",
            exempt and f"what the client accepts: {_name_some(exempt)}",
            unread
            and f"the last reads of {plural.count(unread, 'case')}, because what they took from earlier answers has expired",
            unpaired and f"{_name_some(unpaired)}, because no burst of them was judged",
            "calls through different nodes, because only one node is guaranteed" if declared.one_node else "",
        ]
        anomalies += [example for _, example in kinds.values()]
        return conclude(
            history,
            self,
            anomalies,
            evidence=evidence,
            not_judged=map(readable, map(str, filter(None, not_judged))),
            proofs=proofs,
        )


def read_guarantee(header: Header) -> ApiGuarantee:
    return guarantee_of(History(header, []), Api.name, ApiGuarantee)


def read_cases(history: History) -> tuple[list[Tested], Specification]:
    """Returns the cases that have answers, and all serial runs. Raises Undecidable if one of them is damaged."""
    known, tested = Specification(read_guarantee(history.header).accepted), list[Tested]()
    rereads = {op.key: op for op in history.client if op.f == REREAD and op.type == "ok"}
    try:
        for op in history.client:
            if op.f == CASE and op.type != "ok":
                _convert(op.invoke.value, Case)
            elif op.f == CASE:
                case, reread = _convert(op.invoke.value, Case), rereads.get(op.key)
                answers: list[Answers] = [
                    _convert(each.value if each else {}, Answers) for each in (op, reread)
                ]
                tested.append(Tested(Seen(case, *answers), op, reread))
                case.check_numbers(tested[-1].seen.answers, tested[-1].seen.later)
                known.add(case)
        for op in history.select_observations(SERIAL):
            serial: Serial = _convert(op.value, Serial)
            serial.case.check_numbers(*(run.answers for run in serial.runs))
            known.add(serial.case, serial.runs)
    except msgspec.ValidationError as problem:
        raise Undecidable(f"a case or a serial run is malformed: {problem}") from None
    return tested, known


def _convert(value: Any, kind: Any) -> Any:
    return msgspec.convert(value, kind, str_keys=True)


# Anomalies


def _explain(tested: Tested, nearest: Comparison, known: Specification) -> Anomaly:
    seen, leaf = tested.seen, nearest.differences[0]
    call, answers = seen.case.calls[leaf.call], seen.answers | (seen.later if nearest.is_later else {})
    place = f" in `{leaf.field[1].lstrip('.')}`" if leaf.field[1] else ""
    mine, theirs = _contrast(leaf)
    contrast = f"returned {mine}{place}, but the nearest serial order gives {theirs}"
    if known.variation.get_rule(leaf.field) in RELATIVE and type(leaf.first) is type(leaf.second):
        contrast = f"returned {mine}{place}, which does not fit the other answers"
    steps = [(tested.op, "made the calls")]
    if nearest.is_later and tested.reread is not None:
        steps.append((tested.reread, "read again after the heal"))
    if nearest.is_later and not seen.answers.keys().isdisjoint(seen.case.in_reads):
        kind, message = "changed", f"A read changed without a write: at the end, {call} {contrast}"
    else:
        burst = " beside ".join(each.method for each in seen.case.burst) or "these calls"
        kind, message = "no-serial-order", f"No serial order explains {burst}: {call} {contrast}"
    reads = "at the end" if nearest.is_later else "then"
    table = _tabulate(
        seen.case, answers, nearest.run, nearest.differences, "in the nearest serial order", reads=reads
    )
    return msgspec.structs.replace(
        anomaly(kind, tested.op.key, message, steps, obligation="api"), table=table
    )


def _find_unreadable(
    history: History, failures: Sequence[tuple[Tested, Failure]], known: Specification
) -> Iterator[Anomaly]:
    """Yields the reads that fail again and again after the heal, although they answer in the serial order of their case."""
    rereads = defaultdict[Any, list[Answers]](list)
    for op in history.client if failures else ():
        if op.f == REREAD and op.type == "ok":
            rereads[op.key].append(_convert(op.value, Answers))
    for each, failure in failures:
        attempts = [answers.get(failure.call, Answer()).type for answers in rereads[each.op.key]]
        if not (
            each.reread and failure.is_later and len(attempts) >= REREADS_MIN and {*attempts} == {"fail"}
        ):
            continue
        case, wanted = each.seen.case, failure.as_answer
        runs = [known.list_runs(case).get(order) for order in list_orders(case, wanted.answers)]
        if not failure.may_have_expired and all(
            run and run[0].answers[failure.call].type == "ok" for run in runs
        ):
            message = (
                f"A read fails for good after {' beside '.join(call.method for call in case.burst) or 'these calls'}: "
                f"{case.calls[failure.call]} failed {len(attempts)} times with {failure.answer.value}, but answers in every serial order"
            )
            found = _explain(each, known.compare_orders(wanted)[0], known)
            yield msgspec.structs.replace(
                found, kind="unreadable", message=readable(message), obligation="exceptions"
            )


def _find_kinds(tested: Sequence[Tested], known: Specification) -> dict[str, tuple[int, Anomaly]]:
    """Returns how often each kind of difference from the reference occurred, and its smallest case."""
    counts, smallest = Counter[str](), dict[str, tuple[Leaf, Tested, SerialRun]]()
    for each in tested:
        case = each.seen.case
        for own in known.list_runs(case).get(case.reference[0].order, [])[:1] if case.reference else ():
            for kind, leaf in dict(
                reversed([*differences.list_differences(case, own, known.variation)])
            ).items():
                counts[kind] += 1
                if kind not in smallest or _measure(case, leaf) < _measure(
                    smallest[kind][1].seen.case, smallest[kind][0]
                ):
                    smallest[kind] = leaf, each, own
    found: dict[str, tuple[int, Anomaly]] = {}
    for kind, (leaf, each, own) in sorted(smallest.items()):
        case = each.seen.case
        needed = {
            i: answer
            for i, answer in own.answers.items()
            if i == leaf.call or i < min(leaf.call, case.in_reads.start)
        }
        contrast = "returned {}, but the reference returned {}".format(*_contrast(leaf))
        message = f"{kind} ({how_often(counts[kind])}): {case.calls[leaf.call]} {contrast}"
        example = anomaly(
            "differs",
            each.op.key,
            message,
            [(each.op, "made the calls")],
            obligation=f"{differences.OBLIGATION}:{kind}",
        )
        table = _tabulate(case, needed, case.reference[0], [leaf], "of the reference")
        found[kind] = counts[kind], msgspec.structs.replace(example, table=table)
    return found


def _is_compared(case: Case, known: Specification) -> bool:
    return bool(case.reference and known.list_runs(case).get(case.reference[0].order))


def _measure(case: Case, leaf: Leaf) -> int:
    return min(leaf.call, case.in_reads.start)


def _tabulate(
    case: Case,
    answers: Answers,
    other: SerialRun,
    differing: Sequence[Leaf],
    title: str,
    *,
    reads: str = "then",
) -> tuple[tuple[str, ...], ...]:
    """Returns a row for each call, in the order of the other run. Reads that agree are left out.

    `reads` says when the reads of the case were made.
    """
    rows: list[tuple[str, ...]] = [("", "call", "answer", f"answer {title}")]
    absent = [i for i in answers if i not in other.answers and i in case.in_burst]
    for i in sorted([*other.order, *absent], key=lambda i: i in case.in_reads):
        wrong = [leaf for leaf in differing if leaf.call == i]
        is_left_out = i not in answers or (case.calls[i].seeks and not answers[i].is_sent)
        if not is_left_out and (wrong or i not in case.in_reads):
            before = "then" if len(rows) > 1 else "first"
            part = "at once" if i in case.in_burst else reads if i in case.in_reads else before
            mine = _describe(answers[i])
            theirs = "the same" if answers[i].type == "ok" else _describe(other.answers.get(i))
            if wrong:
                mine, theirs = _mark(wrong, 0) + (f" in {mine}" if wrong[0].field[1] else ""), _mark(wrong, 1)
            cells = (part, f"{case.calls[i]} on {answers[i].node}", mine, theirs)
            rows.append(tuple(map(readable, cells)))
    return tuple(rows)


def _mark(leaves: Sequence[Leaf], side: int) -> str:
    """Returns the fields that differ in backticks, with their values in the first or the second answer."""
    fields = (
        f"{leaf.field[1].lstrip('.')}: {_contrast(leaf)[side]}".removeprefix(": ")
        for leaf in leaves[:FIELDS_MAX]
    )
    return ", ".join(f"`{each}`" for each in fields) + and_more(len(leaves) - FIELDS_MAX)


def _contrast(leaf: Leaf) -> list[str]:
    """Returns both values as text. Long ones are cut around their first difference, but errors stay whole."""
    values = leaf.first, leaf.second
    texts = [_show(each, sys.maxsize) for each in values]
    same = sum(takewhile(bool, map(eq, *texts, strict=False)))
    start = same - EXCERPT_MAX // 3 if same > EXCERPT_MAX // 2 and max(map(len, texts)) > EXCERPT_MAX else 0
    end = start + EXCERPT_MAX
    return [
        text
        if isinstance(value, Raised)
        else ("..." if start else "") + text[start:end] + ("..." if len(text) > end else "")
        for value, text in zip(values, texts, strict=True)
    ]


def _describe(answer: Answer | None) -> str:
    if answer is None:
        return "it has no effect"
    return {
        "ok": show(answer.value),
        "fail": f"refused: {answer.value}",
        "info": f"no answer: {answer.value}",
    }[answer.type]


def _show(value: Any, limit: int = SHOWN_MAX) -> str:
    return (
        "nothing"
        if value is MISSING
        else f"the error {value.error}"
        if isinstance(value, Raised)
        else show(value, limit)
    )


# Obligations


def _examine(
    history: History, declared: ApiGuarantee, known: Specification, failures: Sequence[tuple[Tested, Failure]]
) -> dict[str, tuple[list[Proposal], str, str]]:
    """Returns for each obligation what keeps it open, the advice for that case, and the evidence for the other one."""
    effects = Effects(declared, known.variation)
    effects.add_answers(known.list_answers())
    for op in history.select_observations(STEP):
        effects.add_step(_convert(op.value, Step))
    examples = {failure.statement: (each, failure) for each, failure in reversed(failures)}
    errors: list[Proposal] = []
    for statement, count in Counter(failure.statement for _, failure in failures).most_common():
        each, failure = examples[statement]
        call = f"{each.seen.case.calls[failure.call].method} in case {each.op.key}"
        why = "and neither a serial order nor a fault explains this"
        errors.append(
            Proposal(statement, f"{call} raised {failure.answer.value}, {why} ({how_often(count)})")
        )
    return {
        "rules": (
            [*known.variation.proposals.values()],
            "This is a bug, unless the database makes the value up",
            f"every field that varies has an accepted rule ({plural.count(len(known.variation.rules), 'field')})",
        ),
        "exceptions": (
            errors,
            "This is a bug, unless the API allows the error at any time",
            "each exception came in a serial order too, or under a fault, or is accepted",
        ),
        "writes": (
            effects.list_idle_writes(),
            "The database may ignore it, or the client lacks a read that shows it",
            f"every write changed a read ({plural.count(len(effects.writes), 'write')})",
        ),
        "conditions": (
            effects.list_untested_conditions(),
            "This is a bug, unless the API does not make the write depend on it",
            f"each of {len(effects.conditions)} conditions was both met and refused, and no boolean of a write was constant",
        ),
    }


def _list_unexplained(
    history: History, tested: Sequence[Tested], known: Specification
) -> list[tuple[Tested, Failure]]:
    """Returns the failed calls that neither a serial order nor a fault explains.

    An error that serial runs give too, such as "not found", describes the data. So no fault explains it.
    """
    serial = (each for _, answers in known.list_answers() for each in answers.values())
    of_data = {name_error(each.value) for each in serial if each.type == "fail"}
    excuses, found = Excuses(history), list[tuple[Tested, Failure]]()
    served_ns: dict[Process, int] = {}
    """When all connections of each client last worked. An idle one fails long after the fault that has cut it."""
    for each in sorted([*tested, *_read_lost_cases(history)], key=lambda each: each.op.index):
        client, seen = identify_client(history.header, each.op.process), each.seen
        for failure in known.list_failures(seen):
            error = str(failure.answer.value)
            error_class = failure.answer.error_class or classify_text(error)
            if failure.answer.type == "fail" and known.is_explained(failure.as_answer):
                continue
            op = each.reread if failure.is_later and each.reread else each.op
            call = Operation(msgspec.structs.replace(op.invoke, node=failure.answer.node), op.complete)
            since_ns = op.invoke.time if failure.is_later else served_ns.get(client, 0)
            is_inexcusable = name_error(error) in of_data or error_class in OF_CLIENT
            if is_inexcusable or not excuses.excuse(describe_error(history, call, error_class, since_ns)):
                found.append((each, failure))
        if sum(i in seen.compared[0] for i in seen.case.in_burst) == BURST_MAX:
            served_ns[client] = each.op.invoke.time
    return found


def _read_lost_cases(history: History) -> Iterator[Tested]:
    """Yields each case that is not judged, with only the error that has ended it."""
    for op in _list_lost_cases(history):
        case, (method, _, error) = _convert(op.invoke.value, Case), _read_error(op).partition(": ")
        for i in [i for i, call in enumerate(case.calls) if call.method == method][:1]:
            yield Tested(
                Seen(case, {i: Answer("info", error, error_class=op.complete and op.complete.error_class)}),
                op,
                None,
            )


def _prove_orders(known: Specification, explained: int, undecided: int, scope: Scope) -> Proof:
    for identity, leaf in known.variation.random.items():
        return mark_unmet(
            "api",
            f"{known.cases[identity].calls[leaf.call]} returned {_show(leaf.first)} in one serial run, and "
            f"{_show(leaf.second)} in another one ({name_field(leaf.field)}). So serial runs specify nothing. If the API "
            "allows both, leave this part out of the method's answer. Otherwise, it is a bug of the database",
        )
    if undecided:
        return mark_unmet(
            "api",
            f"the serial runs of {undecided:,} of {plural.count(explained + undecided, 'case')} got no answers, or did not end in time"
            + (", or fit only without a proposed rule" if known.variation.proposals else ""),
        )
    if not explained:
        return mark_unmet("api", "no case got its answers, so nothing was tested")
    return mark_met(
        "api",
        f"a serial order explains every case ({plural.count(explained, 'case')})",
        scope.counting(explained, "cases"),
    )


def _prove_comparison(history: History) -> Proof | None:
    """The reference has answered every call of its cases. A database that does not must not pass in silence."""
    lost = [op for op in _list_lost_cases(history) if _convert(op.invoke.value, Case).reference]
    if not lost:
        return None
    return mark_unmet(
        "api",
        f"{len(lost):,} of the cases that the reference has answered got no answer, such as {lost[0].key}: {_read_error(lost[0])}",
    )


def _list_lost_cases(history: History) -> list[Operation]:
    """Returns the cases that are not judged, because their prefix or their whole burst got no answer."""
    return [op for op in history.client if op.f == CASE and op.type != "ok"]


def _read_error(op: Operation) -> str:
    return str(op.complete.error) if op.complete else "the history ends first"


def _prove_effects(known: Specification, scope: Scope) -> Proof:
    """A database that ignores all writes agrees with itself. So do answers in which everything is masked."""
    shown = {method for case in known.cases.values() for method in known.list_effects(case)}
    if shown:
        return mark_met(
            "effects",
            f"writes changed what {_name_some(sorted(shown))} returned",
            scope.counting(len(shown), "methods"),
        )
    loose = _list_loose_fields(known)
    masked = f"; {_name_some(loose)} cannot be compared" if loose else ""
    return mark_unmet(
        "effects",
        f"no write changed what any read returned, so nothing was tested{masked}. "
        "Mark a method that returns the data with `reads=True`",
    )


def _prove_coverage(
    declared: ApiGuarantee, tested: Sequence[Tested], judged: Counter[tuple[str, str]], scope: Scope
) -> Proof:
    made = [
        (each.seen.case.calls[i].method, answer)
        for each in tested
        for i, answer in each.seen.answers.items()
        if answer.is_sent or not each.seen.case.calls[i].seeks
    ]
    answered = {method for method, answer in made if answer.type == "ok"}
    for method in declared.methods:
        if method not in answered:
            errors = [answer.value for name, answer in made if name == method]
            why = (
                f"it failed {how_often(len(errors))}; the last error was: {errors[-1]}. "
                "If the database lacks it, set it to None in the client"
                if errors
                else "make the run longer"
            )
            return mark_unmet("pairs", f"{method} never returned an answer: {why}")
    if not any(each.seen.case.burst for each in tested):
        return mark_met(
            "pairs",
            f"every operation answered ({plural.count(len(declared.methods), 'operation')}); no case had a burst",
            scope,
        )
    bursts = (
        [seen.case.calls[i].method for i in seen.case.in_burst if seen.answers.get(i, Answer()).is_sent]
        for seen, _, _ in tested
    )
    sent = {pair for methods in bursts for pair in combinations(sorted(methods), 2)}
    wanted = _list_pairs(declared)
    if missing := [pair for pair in wanted if pair not in sent]:
        unsent = Counter((name, str(a.value)) for name, a in made if name in missing[0] and not a.is_sent)
        why = "".join(
            f"; {name} was not sent {how_often(n)} ({error})" for (name, error), n in unsent.most_common(1)
        )
        return mark_untested(
            "pairs",
            f"{len(missing)} of {plural.count(len(wanted), 'pair')} of operations never ran at once, "
            f"such as {' beside '.join(missing[0])}{why}: make the run longer",
        )
    if 2 * (answered_pairs := sum(judged[pair] > 0 for pair in wanted)) < len(wanted):
        share = f"{answered_pairs} of {plural.count(len(wanted), 'pair')}"
        return mark_unmet(
            "pairs", f"{share} of operations both answered in a burst, so too little was tested"
        )
    return mark_met(
        "pairs",
        f"every pair of operations ran at once ({plural.count(len(wanted), 'pair')}), and in {answered_pairs} both answered",
        scope.counting(len(wanted), "pairs"),
    )


def _list_pairs(declared: ApiGuarantee) -> list[tuple[str, str]]:
    """Returns the pairs of operations that can disturb each other."""
    pairs = combinations_with_replacement(sorted({*declared.methods} - {*declared.sequential}), 2)
    return [(a, b) for a, b in pairs if a not in declared.reads or b not in declared.reads]


def _count_pairs(judged: Sequence[Seen]) -> Counter[tuple[str, str]]:
    found = Counter[tuple[str, str]]()
    for each in judged:
        methods = [each.case.calls[i].method for i in each.case.in_burst if i in each.compared[0]]
        found.update({*combinations(sorted(methods), 2)})
    return found


def _is_unread(seen: Seen) -> bool:
    """Whether a read that had answered was refused after the heal, as that of a compacted revision is."""
    return any(each.type == "fail" and i in seen.compared[0] for i, each in seen.later.items())


def _count_refusals(tested: Sequence[Tested]) -> dict[str, int]:
    refused = (
        e.seen.case.calls[i].method
        for e in tested
        for i, a in e.seen.answers.items()
        if a.type == "fail" and not e.seen.case.calls[i].seeks
    )
    return dict(sorted(Counter(refused).items()))


def _list_loose_fields(known: Specification) -> list[str]:
    """Returns the fields that are masked, or of which only the sign counts. Names a path once for all methods."""
    loose = sorted(field for field, rule in known.variation.rules.items() if rule in ("sign", "masked"))
    shared = Counter(path for _, path in loose)
    return [
        *dict.fromkeys(
            path.lstrip(".") if path and shared[path] > 1 else method + path for method, path in loose
        )
    ]


def _name_some(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_MAX]) + (f" and {len(names) - NAMES_MAX} more" if names[NAMES_MAX:] else "")
