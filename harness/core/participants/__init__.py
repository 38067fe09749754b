"""The participants that ship with sunder (core/participant.py). Each of them decides whether a run needs it."""

from sunder.harness.core.participants.audits import Audits
from sunder.harness.core.participants.digests import Digests
from sunder.harness.core.participants.formation import FormationProof
from sunder.harness.core.participants.new_keys import NewKeyProof
from sunder.harness.core.participants.preload import Preload
from sunder.harness.core.participants.restores import Restores
from sunder.harness.core.participants.serial_runs import SerialRuns
from sunder.harness.core.participants.template import Template

PARTICIPANTS = (Preload, NewKeyProof, Digests, SerialRuns, Template, Audits, Restores, FormationProof)
