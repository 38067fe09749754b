"""Writes a number with its noun. Every message and page uses this, so none says "1 operations"."""


def count(number: int, one: str, many: str | None = None) -> str:
    """Formats a number with its noun in the singular or plural. `many` is for irregular nouns, and for a verb that follows.

    >>> count(1, "fault"), count(12_000, "fault"), count(0, "inquiry", "inquiries")
    ('1 fault', '12,000 faults', '0 inquiries')
    >>> count(2, "power-loss"), count(2, "watch"), count(2, "cas"), count(1, "key was", "keys were")
    ('2 power-losses', '2 watches', '2 cas', '1 key was')
    """
    ending = "es" if one.endswith(("ss", "ch")) else "" if one.endswith("s") else "s"
    return f"{number:,} {one if number == 1 else many or one + ending}"
