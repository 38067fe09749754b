"""Small random histories of transactions on lists, about half of them wrong at some isolation level."""

from random import Random

from sunder.checkers.transactions.transaction import Status, Step, Transaction
from sunder.history.history import NEVER


def history(seed: int, transactions: int = 4) -> list[Transaction]:
    """Returns random transactions. Each read returns a prefix of the key's list, followed by the transaction's own appends."""
    random = Random(seed)
    keys = ["x", "y"][: random.choice((1, 2, 2))]
    plans: list[list[tuple[str, str, int]]] = []
    appended: dict[str, list[int]] = {key: [] for key in keys}
    for _ in range(random.randint(2, transactions)):
        plan: list[tuple[str, str, int]] = []
        for _ in range(random.randint(1, 3)):
            key = random.choice(keys)
            if random.random() < 0.5:
                appended[key].append(len(appended[key]) + 1)
                plan.append(("append", key, appended[key][-1]))
            else:
                plan.append(("r", key, 0))
        plans.append(plan)
    for order in appended.values():
        if random.random() < 0.5:
            random.shuffle(order)
    found: list[Transaction] = []
    times = sorted(random.sample(range(4 * len(plans)), 2 * len(plans)))
    for n, plan in enumerate(plans):
        invoked = times.pop(random.randrange(min(2, len(times) - (len(plans) - n - 1) or 1)))
        completed = times.pop(random.randrange(len(times))) if times else 99
        invoked, completed = min(invoked, completed), max(invoked, completed)
        status: Status = random.choice(("ok", "ok", "ok", "ok", "ok", "fail", "info"))
        steps: list[Step] = []
        held: dict[str, tuple[int, ...]] = {}
        for f, key, value in plan:
            if f == "append":
                steps.append(Step(f, key, value))
                if key in held:
                    held[key] = (*held[key], value)
                continue
            if key not in held or random.random() < 0.05:
                order = appended[key]
                own = [s.value for s in steps if s.f == "append" and s.key == key]
                shown = [v for v in order[: random.randint(0, len(order))] if v not in own]
                held[key] = (*shown, *own)
            steps.append(Step(f, key, held[key] if status == "ok" else None, status == "ok"))
        end = NEVER if status == "info" else completed
        busy = {t.process for t in found if t.invoked < end and invoked < t.completed}
        process = random.choice([p for p in range(len(plans)) if p not in busy])
        found.append(Transaction(invoked, process, status, invoked, end, tuple(steps)))
    return sorted(found, key=lambda t: t.index)
