"""Campaigns: many runs, their failures sorted into entries, and one verdict. This page is the whole policy.

The loop (campaign.py)
    First, repeat the small runs of open bugs. Then search, shrink the new failures, and trace them to their commits. If
    time is left, search again. The search keeps a reserve for the other two phases only while they have work (budget.py).
    A resumed campaign first goes on with its shrinking.

Jobs (planner.py, job.py)
    A job's settings are final before it leaves. It runs once: an error is tried again only if chance may have caused it.
    A configuration ends if the same error comes three times in a row. A job that was begun is always judged, as far as it got.

Known failures (remedies.py)
    A failure is known from its second run. While known failures take more than a tenth of the time, further jobs get the
    mildest remedy that no failed job has had: a synced start, a kinder file system, a replaced node, and only then other
    settings or fewer faults. If they take far more, jobs get all remedies at once, and end at a known failure.
    Jobs that the user has listed get none.

The log (records.py, log.py)
    All that happens is appended to one log. Resuming reads it again, and is refused if a file that runs has changed
    (hashes.py).

Entries (entries.py, notes.py)
    A failed job is listed under its worst failure, and under each alarm. Lost data is never listed under anything else.
    A *symptom* becomes a *bug* when shrinking has found what it needs (small_runs.py), or a commit has caused it
    (commits.py). A job joins a bug if it has its symptom and all that it needs. A job with a log line that green jobs and
    most of its kind lack is a *variant*, with an entry of its own. A mute covers only what its author saw.
    An entry that no job shows fails nothing once its small run passes. `sunder fixed` or the user closes it.

The verdict (triage.py), a pure function of the log and the notes
    invalid         An entry is neither muted, nor known, nor in the base of the pull request.
    harness-error   A job has ended in an error that is not muted, or a database could not run.
    unknown         A workload has no valid job, or a family of faults has had no effect. More than a fifth of the jobs
                    are unknown, or one is for a reason that the base lacks. More than half have tested too little by
                    chance. An open bug was not repeated. The command has ended early, or the build has changed.
    valid           None of these.

render/ turns the result into the page, Markdown, JUnit and JSON.
"""
