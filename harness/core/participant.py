"""A participant is an optional part of a run, such as a preload, besides the clients and the nemesis.

Each lies in the folder of its subject, and `assembly.py` lists them. The runner knows only this base class.
"""

from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from sunder.harness.core.session import Session


class Participant:
    """Does something before, during or after the rounds of a run. The runner calls the methods in this order."""

    def __init__(self, session: Session) -> None:
        self.session = session
        """The run: its `test`, its `cluster`, its `world`, and the `recorder` of its history."""

    @classmethod
    def is_needed(cls, session: Session) -> bool:
        """Whether a participant of a workload takes part in this run."""
        return True

    async def set_up(self) -> None:
        """Called when the nodes serve requests, before any client has begun."""

    def running(self) -> AbstractAsyncContextManager[None]:
        """Returns a context that lasts for all rounds."""
        return nullcontext()

    async def after_round(self, number: int, *, is_loaded: bool) -> str:
        """Called when the nodes are back after any round but the last. Returns why the run cannot go on, or "".

        Clients rest meanwhile, unless the cluster `is_loaded`.
        """
        return ""

    async def end_round(self) -> None:
        """Called when a round has been examined, before the next one begins."""

    async def wind_down(self) -> None:
        """Called when the last fault has ended, and the nodes begin to recover."""

    async def before_final_reads(self) -> None:
        """Called when the nodes have recovered, before any final read could change their data."""

    async def finish(self) -> None:
        """Called when all final reads have ended."""


class Participants:
    """All participants of a run. Each method calls them in order."""

    def __init__(self, session: Session, participants: Iterable[Participant]) -> None:
        self._session, self._all = session, [*participants]

    async def set_up(self) -> None:
        for each in self._all:
            if not self._session.stopping.is_set():
                await each.set_up()

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for each in self._all:
                await stack.enter_async_context(each.running())
            yield

    def __iter__(self) -> Iterator[Participant]:
        return iter(self._all)

    async def end_round(self) -> None:
        for each in self._all:
            await each.end_round()

    async def wind_down(self) -> None:
        for each in self._all:
            await each.wind_down()

    async def before_final_reads(self) -> None:
        for each in self._all:
            await each.before_final_reads()

    async def finish(self) -> None:
        for each in self._all:
            await each.finish()
