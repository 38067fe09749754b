"""Starts and stops the nodes of a run, and keeps what was recorded even if the run fails."""

from collections.abc import AsyncGenerator, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any

from sunder.harness.common.errors import FailedStart, UsageError, describe_error, identify_error
from sunder.harness.core.logs.watch import AlarmWatch
from sunder.harness.core.monitoring import samples
from sunder.harness.core.monitoring.polling import Polling
from sunder.harness.core.nemesis.probes import Probes
from sunder.harness.core.session import Session
from sunder.harness.core.spec.inspector import Inspector
from sunder.harness.judging.result import Recorded
from sunder.history.alarms import ENDLESS_LOOP, Processes
from sunder.history.op import FAILURE, NEMESIS, Op


class Lifespan:
    """Call `record` with work that enters `running_nodes`."""

    def __init__(
        self,
        session: Session,
        inspector: Inspector,
        probes: Probes,
        alarms: AlarmWatch,
        polling: Polling,
        metrics: samples.Writer | None,
    ) -> None:
        self._session, self._inspector, self._probes = session, inspector, probes
        self._alarms, self._polling, self._metrics = alarms, polling, metrics
        self._fatal: list[Exception] = []
        """The error that has ended the run early, and those that followed it."""
        self._has_failed_start = False
        """Whether the cluster has not come up after a crash in a first start."""
        self._processes: Processes | None = None
        """What had happened to the nodes' processes when the run ended."""

    @asynccontextmanager
    async def running_nodes(self) -> AsyncGenerator[None]:
        """Starts the nodes, and stops them at the end. Records their metrics, exits and alarms in between."""
        session, world, sampling = self._session, self._session.world, list[Any]()
        try:
            try:
                await world.start()
            except FailedStart as failure:
                session.recorder.observe("absent", failure.absent)
                self._has_failed_start = True
            if self._has_failed_start or session.test.is_control_start:
                session.stopping.set()
            session.cluster.controls.record(session.recorder)
            self._alarms.has_begun = True
            sampling += self._polling.follow_alarms()
            if self._metrics is not None:
                sampling += [
                    world.spawn(
                        samples.collect(
                            world, node, self._metrics.take, session.test.time_ns, is_dense=session.test.dense
                        ),
                        name=f"metrics-{node}",
                    )
                    for node in world.nodes
                ]
            yield
            await self._probes.idle()
            self._processes = await world.processes(recovered=session.recorder.phase == "final")
        except Exception as problem:
            self._fail(problem)  # before the nodes stop
            raise
        finally:
            for task in sampling:
                task.cancel()
            session.cluster.streams.close()
            self._inspector.end_run()
            await world.stop()

    def record(self, work: Coroutine[Any, Any, None]) -> Recorded:
        """Runs the work, and returns everything that was recorded. If an error ends it, the history so far is kept."""
        session = self._session
        world, errors = session.world, session.errors
        try:
            world.run(work)
        except Exception as problem:
            self._fail(problem)
            if isinstance(problem, UsageError) and not session.recorder.phase:  # the load has not begun
                raise
        else:
            errors += world.summary().errors
        finally:
            try:
                self._record_alarms()
            finally:
                self._close()
        summary = world.summary()
        known = {
            "software": dict(session.cluster.software),
            "began_ns": summary.began_ns,
            "addresses": summary.addresses,
            "run_id": summary.run_id,
            "leaders": session.cluster.leaders.changes,
        }
        return Recorded(
            journal=b"" if session.header.windows else session.journal.bytes(),
            is_cut=session.journal.is_cut,
            trace=summary.trace,
            capture=summary.capture,
            changes=self._inspector.pack_changes(),
            coverage=dict(summary.coverage),
            errors=tuple(errors),
            raised=next(map(identify_error, self._fatal), None),
            is_partial=bool(self._fatal),
            has_failed_start=self._has_failed_start,
            mistake=next((str(each) for each in self._fatal if isinstance(each, UsageError)), ""),
            logs=world.logs(),
            environment={name: value for name, value in known.items() if value},
        )

    def _record_alarms(self) -> None:
        if self._processes is not None:
            self._alarms.finish(self._processes)
        elif self._alarms.has_begun or any(
            each.how == ENDLESS_LOOP for each in self._session.world.list_exits()
        ):
            with suppress(OSError):  # the error that has ended the run matters more
                self._alarms.finish(None)

    def _fail(self, problem: Exception) -> None:
        """Records an error that ends the run.

        Events after the error can no longer be trusted. If it came during the set-up, no event can.
        """
        if problem not in self._fatal:
            self._session.errors.insert(len(self._fatal), text := describe_error(problem))
            self._fatal.append(problem)
            self._record_error(text, timely=bool(self._session.recorder.phase))

    def _record_error(self, text: str, **meta: Any) -> None:
        with suppress(Exception):  # the error may be that nothing can be recorded
            last_line = text.strip().rpartition("\n")[2]
            self._session.recorder.event(
                Op(NEMESIS, "info", FAILURE, value=bool(self._fatal), error=last_line, meta=meta)
            )

    def _close(self) -> None:
        if self._session.errors and not self._fatal:
            self._record_error(self._session.errors[0])
        self._session.journal.close()
        if self._metrics is not None:
            self._metrics.close()
