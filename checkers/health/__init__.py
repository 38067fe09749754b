"""Checks the run itself: whether nodes and clients stayed healthy, and whether the faults took effect.

Faults make even a correct database misbehave. This package uses five rules to distinguish such behavior from a bug.

1. There is one timeline (`timeline/episodes.py`). It alone pairs faults with heals, and knows whether a heal has worked.
   An episode is one cause on one node or client: a fault, an exit, or maintenance. It has a harm, such as DOWN or
   DISK_FULL, which each fault declares itself.

2. An episode has two time spans. The `certain` span runs from the proof that the fault took effect to the start of its
   heal. Only this span counts as time under a fault. The `possible` span runs from the request to inject the fault to
   the proof that it was healed. Only this span can excuse an incident.

3. There is one table of excuses (`excuses.py`). An excuse is a rule that accepts an incident as an expected result of a
   fault. A row names incidents, the harm that can cause them, on which nodes this harm must be, and when the excuse
   ends. No row names a specific fault. The user's `tolerance` adds rows.

4. A checker describes what it sees as an incident, and looks it up in the table. Without an excuse, the verdict is:

       errors.py                  an operation has failed                     unknown
       outages.py                 clients have waited longer than the limit   invalid
       crashes.py, logs.py        a node has exited, or has raised an alarm   invalid
       stops.py                   a node has outlasted its time to stop       invalid
       recovery.py                a node hangs, or something never recovers   invalid
       failover.py, members.py    a majority accepts no write                 invalid

   In two cases, an excuse makes the run only unknown, and not valid: if something never works again, and if a fault
   hindered a node's stop for a part of its time limit. The verdict lists what was excused, and by which row. To fix a
   false alarm, change a row of the table, and not a checker.

5. A run must prove that it has tested something. `faults.py` proves that faults took effect and ended.
   `availability.py` proves that clients were served, `sentinels.py` that lost data would have been noticed, and
   `formation.py` that the nodes formed one cluster. Every operation may fail while a node is down, so the operations
   after its restart also count as a test of the crash.

Whatever else a part of sunder sees, such as a file that no power loss reaches, it records as a concern. `concerns.py`
turns each into an obligation that is broken or open, until the user waives it.

An anomaly that sunder itself may have caused is not excused. Instead, `deviations.py` and `gaps.py` make the run
unknown.

Whole runs, windows and `--fail-fast` all use these checkers. The report reads the same timeline.
"""
