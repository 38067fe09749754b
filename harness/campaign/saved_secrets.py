"""The log has masks in the place of secret options. A command that is given these options puts their values back.

So it can resume, shrink and trace the jobs of earlier commands, also after a secret has been rotated.
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from sunder.harness.campaign.records import AnyRecord, Outcome, Sabotaged, Started
from sunder.harness.common import masking
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec.secrets import add_secrets


def restore_secrets(records: Sequence[AnyRecord], configurations: Iterable[Settings]) -> list[AnyRecord]:
    """Masks the secrets of the configurations from now on. Returns the records with the secret options of these."""
    distinct = {(s.system, s.world, s.options, s.compose): s for s in configurations}.values()
    for each in distinct:
        add_secrets(make_test(each))
    pairs = {(s.system, pair) for s in distinct for pair in s.options}
    given = {(system, masked): pair for system, pair in pairs if (masked := masking.mask_data(pair)) != pair}

    def restore(s: Settings) -> Settings:
        masking.add_variables(dict(s.options))  # an earlier release has saved them
        return replace(s, options=tuple(given.get((s.system, masking.mask_data(p)), p) for p in s.options))

    def restore_record(record: AnyRecord) -> AnyRecord:
        match record:
            case Outcome() | Sabotaged():
                return replace(record, settings=restore(record.settings))
            case Started():
                return replace(
                    record, configurations={n: restore(s) for n, s in record.configurations.items()}
                )
            case _:
                return record

    return [*map(restore_record, records)] if given else [*records]
