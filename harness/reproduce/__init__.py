"""Repeats saved runs: to replay a failure, to shrink it, to explain it, and to decide whether another build has fixed it.

`inputs.py` reads a run, and `replaying.py` repeats it. `shrinking/` makes it small, and `emitting.py` writes its test.
`attempts.py` judges one repetition on one build, `series.py` collects them, and `comparison.py` compares two builds.

These terms have a special meaning here:

* An **attempt** is one run that repeats a schedule, or something close to it (attempt_ids.py).
* The **conditions** of a failure are the kinds of faults and the settings without which it disappears (conditions.py).
* **Pins** are random choices that keep their values from the failing run, while a new seed decides all others.
* The **log lines** of a failure tell it from other failures with the same symptom.
* An attempt is **void** if it has no verdict, so it counts neither for nor against a fix.
"""
