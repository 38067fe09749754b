"""Campaigns: many runs, their failures sorted into entries, and one verdict. This page is the whole policy.

The loop (campaign.py)
    First, repeat the open failures of other builds. Then search, shrink the new failures, and trace them to their commits.
    If time is left, search again. The search keeps a reserve for the other two phases only while they have work, and a
    first campaign spends little on other commits (budget.py). A resumed campaign first goes on with both.
    A pull request lets its base repeat each failed run before it shrinks one, and searches on if the base fails too.

Jobs (planner.py, job.py)
    A job's settings are final before it leaves. It runs once: an error is tried again only if chance may have caused it.
    A configuration ends if the same error comes three times in a row. A job that was begun is always judged, as far as it got.

Known failures (workarounds.py)
    A failure is known from its second run. While known failures take more than a tenth of the time, further jobs get the
    mildest workaround that no failed job has had: no crash in the first start, a synced start, a kinder file system, a replaced
    node. Only then do they lose the fault that the witness names, or else other settings and faults. If known failures take far
    more, jobs get all workarounds at once, and end at a known failure. Jobs that the user has listed get none. A pull request
    gives known failures half of its time.

The log (records.py, log.py)
    All that happens is appended to one log. Resuming reads it again, and is refused if a file that runs has changed
    (hashes.py). A campaign that was killed is concluded by the next one.

Entries (entries.py, notes.py)
    A failed run is listed under each alarm, its crash, its outage, and the worst of its other failures. The entry names
    the rest. Lost data is never listed under anything else. An attempt to shrink or to repeat a run is listed too, if it
    shows a new failure.
    A *symptom* becomes a *bug* when shrinking has found what it needs (small_runs.py), or a commit has caused it
    (commits.py). A run joins a bug if it has its symptom and all that it needs. A run with a log line that five or more
    green jobs and most of its kind lack is a *variant*, with an entry of its own.
    A mute covers only what its author saw: the symptoms, the log lines, the faults, the options and the rate.

Open failures
    A failure is open until `sunder fixed` or the user closes it. The build that has shown it stays red. On another build,
    its run is repeated. If that passes, it fails nothing, but the headline counts it.

The verdict (triage.py), a pure function of the log and the notes
    invalid         The build has an entry that is neither muted nor known. For a pull request, the base must lack it.
    harness-error   A job has ended in an error that is not muted, a database could not run, or the machine has failed.
    unknown         A workload has no valid job, or a family of faults has had no effect. A job is unknown, and not by
                    chance. More than a fifth are by chance, or one is for a reason that the base lacks. More than half have
                    tested too little. An open failure has not passed since it was seen, or the base may have a failure too.
                    The command has not ended, or the build has changed.
    valid           None of these.

What is worse (figures.py)
    Convergence times and outages are compared with those of like jobs in the last campaigns. A clear rise is in the
    headline, and so is a new reason for unknown jobs. Neither changes the verdict: only a declared limit does.

The self-test (self_test.py, catches.py)
    Once each configuration has had a job, up to a twentieth of a system's time goes to jobs that have passed, repeated with
    a sabotage of their syncs or, in the simulator, with a planted bug. Each sabotage gets the five jobs that suit it best,
    and the grossest gets them first. Pull requests get none, and neither does a database that guarantees no durability.
    A *catch* is a failure that follows a power loss which has undone a sync, and that nothing shows without sabotage.
    If nothing is caught, the headline says why the test may be blind. These jobs have a record of their own, which none
    of the above reads.

render/ turns the result into the page, Markdown, JUnit, JSON and metrics. All are written from the first moment on.
"""
