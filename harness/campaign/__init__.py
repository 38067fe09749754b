"""Campaigns: many runs, their failures sorted into entries, and one verdict. This page is the whole policy.

The loop (campaign.py)
    First, decide about the open failures of other builds. Then search: run jobs, each a run with its own seed.
    Then shrink the new failures, and trace them to the commits that caused them. If time is left, search again.
    The search reserves time for shrinking and tracing only while they have work, and a first campaign spends little on
    tracing (budget.py). A resumed campaign first continues its unfinished shrinking and tracing.
    For a pull request, each failed run is repeated on the base before it is shrunk. If the base fails too, the search goes on.

Jobs (planner.py, job.py)
    A job's settings are final before a worker gets it. It runs once: after an error, it is retried only if chance may have
    caused the error. A configuration gets no more jobs if the same error comes three times in a row. A job that has begun
    is always judged, as far as it got.

Known failures and errors (workarounds.py)
    A failure counts as known once two runs have shown it. While known failures take more than a tenth of the time, further
    jobs get the mildest workaround that none of the failed jobs had: no crash in the first start, a synced start, or a file
    system that loses less. After a failure that breaks a node, they replace broken nodes. They keep all their faults.
    After a harness error, jobs avoid the settings that only the jobs with this error had, and after several errors also
    the faults. Jobs that the user has listed get no workarounds.

The log (records.py, log.py)
    Everything that happens is appended to one log. Resuming reads the log again. It is refused if a file of the test or of
    the database has changed (hashes.py). If a campaign was killed, the next one writes its results.
    At the end, the log drops the jobs that later campaigns do not need (compaction.py), and keeps copies of the runs of open
    failures (evidence.py). So it is all that CI must keep.

The disk budget (disk_budget.py, retention.py)
    A campaign deletes its own runs and older pages whenever its folder nears its budget, and says so. Passing runs go
    first. The last evidence of an open failure never goes, and neither do the user's own files.

Entries (entries.py, bug_ids.py, merging.py, notes.py)
    An *entry* groups the runs with one failure. A failed run is listed under each of its alarms, under its crash, under its
    outage, and under the worst of its other failures on each group of keys. That entry names the remaining ones. Lost data
    is never listed under any other failure. An attempt to shrink or to repeat a run is listed too, if it shows a new failure.
    A *symptom* becomes a *bug* when shrinking has found the faults and settings that it needs (small_runs.py), or when the
    commit that caused it is known (commits.py). A run joins a bug if it has the bug's symptom, and all that the bug needs.
    It leaves the bug if it still fails without that commit.
    Entries are merged for the reader if one commit has caused them, if shrinking cannot part them, if runs show their
    failures on the same key, or if one has appeared only while the other was shrunk. So are errors after damaged files, and
    errors from one place that differ in one word. docs/reference/score.md has the measured gain of the rules.
    A mute covers only what its author saw: the symptoms, the log lines, the faults, the options and the failure rate.
    A run with a new log line is a *variant*, with an entry of its own.

Open failures (open_failures.py)
    A failure is open until its fix is proved, or the user closes it. The build that has shown it stays invalid. On another
    build, its run is repeated. If that passes, the campaign compares both builds as `sunder fixed` does, and closes the
    entry after the answer FIXED. Until then, no campaign is valid.

The verdict (triage.py), a pure function of the log and the notes
    invalid         The build has an entry that is neither muted nor known. For a pull request, the base must not have it.
    harness-error   A job has ended in an error that is not muted, a database could not run, or the machine has failed.
    unknown         Any of these:
                    - A workload has no valid job, or a family of faults has had no effect. If sunder chooses the jobs, those
                      that the budget has given too few tries are left out instead (goals.py).
                    - A job is unknown for a reason that chance does not explain, or that the base of a pull request lacks.
                    - More than a fifth of the jobs are unknown by chance, or more than half have tested too little.
                    - An open failure is not proved fixed.
                    - A pull request has a failure, and its base may have it too.
                    - The command has not ended, or the build has changed while it ran.
    valid           None of these.

What is worse (figures.py, regressions.py, regression_commits.py)
    Convergence times, outages, stale reads, siblings and hints are compared with those of the same configurations in recent
    campaigns. A rise is measured again on earlier commits, and becomes a *regression*: an entry that stays open until the
    figure recovers or the user accepts it. The headline also reports a new reason for unknown jobs. Neither changes the
    verdict: only a declared limit does. But if a commit has raised the anomalies of a muted failure, its mute ends.

The self-test (self_test.py, catches.py)
    Once each configuration has had a job, up to a twentieth of a system's time goes to repeating jobs that have passed, now
    with a *sabotage*: syncs that return early or, in the simulator, a planted bug. Each sabotage gets the five jobs that
    suit it best, and the one that is easiest to notice comes first. Pull requests get no self-test, and neither does a
    database that guarantees no durability.
    A *catch* is a failure that follows a power loss which has undone a sync, and that no run shows without sabotage.
    If nothing is caught, the headline says why the test may be blind. These jobs have a kind of record of their own, so
    they affect nothing above.

render/ turns the result into the page, Markdown, JUnit, JSON and metrics. All are written from the start, and kept up to date.
"""
