"""The date at which the clocks of a run in lockstep begin. It is an input of the run, like its seed."""

from datetime import UTC, datetime, timedelta
from typing import NewType

Date = NewType("Date", str)
"""A time in UTC, such as `2027-01-15` or `2027-01-15T08:00:00`."""

YEARS = range(1980, 2100)


def choose_date() -> Date:
    """Returns the coming midnight. So a certificate that was made today is valid, and a seed repeats all day."""
    return read_date(datetime.now(UTC).date() + timedelta(days=1))


def read_date(written: object) -> Date:
    """Reads a day or a time in the format of ISO 8601. Raises ValueError.

    >>> read_date("2027-01-15"), read_date("2027-01-15 09:30+01:00")
    ('2027-01-15', '2027-01-15T08:30:00')
    """
    try:
        time = datetime.fromisoformat(str(written))
    except ValueError:
        raise ValueError("write a date such as 2027-01-15 or 2027-01-15T08:00") from None
    if time.year not in YEARS:
        raise ValueError(f"choose a year from {YEARS[0]} to {YEARS[-1]}")
    time -= time.utcoffset() or timedelta()
    return Date(f"{time:%Y-%m-%dT%H:%M:%S}".removesuffix("T00:00:00"))


def to_epoch_ns(date: str) -> int:
    """Returns the nanoseconds since 1970. Raises ValueError."""
    return int(datetime.fromisoformat(read_date(date)).replace(tzinfo=UTC).timestamp()) * 10**9
