"""Looks for crashes and alarms after each round, so that `--fail-fast` can stop for them."""

from typing import get_args

from sunder.checkers.health.crashes import FATAL_SIGNALS
from sunder.harness.common import limits
from sunder.harness.core.logs.alarms import assertions, record_alarms, scan
from sunder.harness.core.parts import Diagnostics
from sunder.harness.core.session import Session
from sunder.harness.core.world import Output
from sunder.history.alarms import Alarm


class AlarmWatch:
    """Finds new exits and alarms. The checkers decide whether they count, because the database may expect some."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._exits = 0
        """The number of suspicious exits that have been judged."""
        self._read: dict[tuple[str, str], int] = {}
        """How many characters of each node's log files have been scanned. The main log has no name."""
        self._assertions: dict[str, int] = {}

    async def find_anomaly(self) -> str:
        """Returns the first anomaly of the run so far, or "". The run must have a follower."""
        session, world, follower = self._session, self._session.world, self._session.follower
        assert follower is not None
        processes = await world.processes(recovered=False)
        await world.copy_logs()
        exits = sum(not each.cause or each.how in FATAL_SIGNALS for each in processes.exits)
        noisy = [node for node in session.test.watched if self._has_new_alarm(node)]
        if noisy or exits > self._exits:
            self._exits = exits
            record_alarms(session.cluster, session.nemesis.families, [processes], session.recorder)
            session.journal.flush()
            if session.test.world.simulated:  # a thread would not be deterministic
                follower.judge_nodes()
            else:
                await limits.in_thread(None, follower.judge_nodes)
        return follower.anomaly

    def _has_new_alarm(self, node: str) -> bool:
        output, lines = self._session.world.output(node), list[str]()
        for name, log in {"": output, **output.files}.items():
            lines.append(log.text[self._read.get((node, name), 0) :])
            self._read[node, name] = log.text.rfind("\n") + 1  # the last line may not be complete
        failed, _ = assertions(output.assertions[self._assertions.get(node, 0) :])
        self._assertions[node] = len(output.assertions)
        found = scan(Output("\n".join(lines)), strict=Diagnostics.of(self._session.database).logs_only_bugs)
        return bool(failed) or any(each.kind in get_args(Alarm) for each in found.matches)
