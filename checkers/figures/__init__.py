"""The three figures of a run: lost writes, unresolved siblings, and the time to converge. This page is their policy.

Each key has one account: on its graph of versions (account.py), on the order of its writes if it is a plain register
(plain.py), or on its elements (elements.py). The checkers `lost_writes`, `siblings`, `resurrection` and `cart` explain
what the account says. `measure` (measure.py) adds the accounts up to `Figures` (counts.py). Campaigns add these up, and
all other code only prints them.

Settled reads
    After a round, sunder marks its reads of a key as settled once the nodes agree on it, and no write of it can still be
    on its way (harness/core/rounds/settle.py). These reads are final for all that came before them: what each of them
    lacks is lost, and a replaced value that each of them shows is old. No later event changes that, so a run may stop
    at the end of this round. They prove nothing in favour of the database, because later rounds may still lose a write.

Writes
    Each acknowledged write has exactly one `Fate`. It is lost if a view of its key shows neither its value, nor
    a write, a delete or an expiry that explains its absence. A stale answer alone proves no loss.

    A key has several views (ending.py), and a write must be in all that come after it. It must be readable: the final
    reads show it, and so do the settled reads after each round. It must also be stored, if all its copies were observed
    after the final reads. So replicas can prove a loss, but never refute one. A write without a view is not judged.
    Neither is a missing write that may still exist, for example in a pending hint.

    With last-write-wins, a write is lost if it began after all surviving writes had ended. In sets and carts, each write
    carries all earlier elements, so the figure counts the added elements instead.

    The figures name each lost write (writes.py). If the user has declared its cause, and that cause was present, it is
    no anomaly, but still a loss in the figure. checkers/obligations.py lets no run be valid beside any other loss.

Siblings
    A value is unresolved if an answer shows it twice, or beside a value that replaced it, or if a settled or final
    read still shows it among siblings after an acknowledged write has replaced it. The figure counts each value once.

    A database may report that it has truncated the vector clock of a key. That excuses a replaced value whose entry may
    have been among the oldest of a full clock (checkers/registers/truncation.py). It excuses no earlier answer, and no
    duplicate. Excused values stand beside the figure. If answers need the excuse routinely, the obligation is open,
    except in the simulator, which checks the entries themselves.

Old values
    A replaced value is resurrected if it is there at the end. But a replica that never got the newer value, while
    another one has it, has diverged: no value came back. That counts only if `convergence` reports the difference.

Convergence
    The time begins with each heal after which no harm hinders replication. checkers/health/agreement.py says how it is
    observed. The figure is the slowest heal (convergence.py), and says so if only answers were compared. It says "never
    agreed" if an anomaly refutes an agreement, and "not measured" if the obligation behind it is open.

Beside them
    The share of stale reads comes from checkers/registers/staleness.py. The depth of the hint queue is the most hints in
    one observation of one node. A run that is judged in windows keeps too few of these observations, and has no depth.
"""
