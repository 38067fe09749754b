"""The participants that any run may have (core/participant.py). Each of them decides whether a run needs it."""

from sunder.harness.core.cluster.majorities import MemberProof
from sunder.harness.core.keys.preload import Preload
from sunder.harness.core.kinds.soak.audits import Audits
from sunder.harness.core.live.fail_fast import FailFast, FailFastAtEnd
from sunder.harness.core.participant import Participant
from sunder.harness.core.participants.formation import FormationProof
from sunder.harness.core.participants.new_keys import NewKeyProof
from sunder.harness.core.participants.restores import Restores
from sunder.harness.core.replicas.instruments import Instruments
from sunder.harness.core.replicas.restart_reads import Restarts
from sunder.harness.core.trials.value_limit import ValueLimit
from sunder.workloads.several import parts_of
from sunder.workloads.workload import Workload


def list_participants(workload: Workload) -> list[type[Participant]]:
    """Returns these participants and those of the workload, in the order in which they act."""
    own = [kind for part in parts_of(workload) for kind in part.list_participants()]
    return [
        ValueLimit,
        Preload,
        NewKeyProof,
        Restarts,
        *own,
        Audits,
        FailFast,
        FailFastAtEnd,
        Restores,
        FormationProof,
        MemberProof,
        Instruments,
    ]
