"""A participant is an optional part of a run, such as a preload, besides the clients and the nemesis.

The runner knows only this base class.
"""

from collections.abc import AsyncGenerator, Iterable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext

from sunder.harness.core.session import Session


class Participant:
    """Does something before, during or after the rounds of a run. The runner calls the methods in this order."""

    def __init__(self, session: Session) -> None:
        self.session = session
        """The run: its `test`, its `cluster`, its `world`, and the `recorder` of its history."""

    @classmethod
    def is_needed(cls, session: Session) -> bool:
        """Whether it takes part in this run."""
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


class Participants(Participant):
    """All participants of a run. Each method calls them in order."""

    def __init__(self, session: Session, kinds: Iterable[type[Participant]]) -> None:
        self.session = session
        self._all = [kind(session) for kind in kinds if kind.is_needed(session)]

    async def set_up(self) -> None:
        for each in self._all:
            if not self.session.stopping.is_set():
                await each.set_up()

    @asynccontextmanager
    async def running(self) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for each in self._all:
                await stack.enter_async_context(each.running())
            yield

    async def after_round(self, number: int, *, is_loaded: bool) -> str:
        for each in self._all:
            if problem := await each.after_round(number, is_loaded=is_loaded):
                return problem
        return ""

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
