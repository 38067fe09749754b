"""Proves that the user's client can use a new key, before any key retires. Otherwise, the run keeps its first keys."""

from sunder.harness.core.keys.keys import can_retire
from sunder.harness.core.keys.new_keys import explain_unusable_keys
from sunder.harness.core.participant import Participant
from sunder.harness.core.session import Session
from sunder.harness.core.spec.parts import Replication
from sunder.history.controls import Controls
from sunder.history.generator import SECOND
from sunder.history.op import SAME_KEYS


class NewKeyProof(Participant):
    @classmethod
    def is_needed(cls, session: Session) -> bool:
        # A database with an inspector would find these keys, and the history would not explain them.
        return session.keys.lifetime is not None and Replication.of(session.database).read_every_node

    async def set_up(self) -> None:
        controls = Controls()
        with controls.timing("new keys", lambda: self.session.world.now_ns() / SECOND):
            for part in self.session.parts():
                if can_retire(part.workload) and (problem := await explain_unusable_keys(part)):
                    self.session.keys.fix()
                    self.session.recorder.observe(SAME_KEYS, problem)
                    break
        controls.record(self.session.recorder)
