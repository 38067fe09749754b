"""Converts the schedules of earlier releases."""

import re

_FILE_ERROR = re.compile(r'"fault"\s*:\s*"error-at-failpoint"')


def migrate_schedule(text: str) -> str:
    """Returns the JSON of a schedule in today's form.

    A file error always killed its node, until `kills` said whether it does. Since then, every file error is saved with it.
    """
    return text if '"kills"' in text else _FILE_ERROR.sub(r'\g<0>, "kills": true', text)
