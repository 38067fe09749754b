"""Checks the run itself: whether nodes and clients stayed healthy, and whether the faults took effect.

Faults make correct databases misbehave. This package tells that from a bug, by five rules.

1. There is one timeline (`episodes.py`). It alone pairs faults with heals, and asks `heals.py` whether a heal has worked.
   An episode is one cause on one node or client: a fault, an exit, or maintenance. It has a harm, such as DOWN or
   DISK_FULL, which each fault declares itself.

2. An episode has two spans. It is certain from its proved effect to the start of its heal, and only this span counts as
   time under a fault. It is possible from its request to its proved heal, and only this span excuses anything.

3. There is one table of excuses (`excuses.py`). A row names symptoms, the harm that can cause them, how far this harm
   reaches, and when the excuse ends. No row names a fault. The user's `tolerance` adds rows.

4. A checker describes what it sees as a symptom, and asks the table. What no row excuses counts:

       errors.py                  an operation has failed                     unknown
       outages.py                 clients have waited longer than the limit   invalid
       crashes.py, logs.py        a node has exited, or has raised an alarm   invalid
       stops.py                   a node has outlasted its time to stop       invalid
       recovery.py                a node hangs, or something never recovers   invalid
       failover.py, members.py    a majority accepts no write                 invalid

   What never works again is not valid even with an excuse, but unknown. So is a stop that was hindered for a part of its
   time. The verdict lists what was excused, and by which row. To mend a false alarm, change a row, and no checker.

5. A run must prove that it has tested something. `faults.py` proves that faults took effect and ended, `availability.py`
   that clients were served, `sentinels.py` that a loss would have shown, and `formation.py` that there was one cluster.
   A crash may leave clients no chance, so the operations after its restart test it too.

If sunder itself may have caused an anomaly, that is no excuse: `deviations.py` and `gaps.py` make the run unknown.

Whole runs, windows and `--fail-fast` all use these checkers. The report reads the same timeline.
"""
