"""The log has masks in the place of secret options. A campaign that is given these options puts their values back.

So it can resume, shrink and trace the jobs of earlier commands, also after a secret has been rotated.
"""

from collections.abc import Iterable
from contextlib import suppress

from msgspec.structs import replace

from sunder.harness.campaign.records import AnyRecord, Outcome, Sabotaged, Started
from sunder.harness.common import masking
from sunder.harness.common.errors import UsageError
from sunder.harness.config.objects import make_test
from sunder.harness.config.settings import Settings
from sunder.harness.core.spec import secrets


def add_secrets(configurations: Iterable[Settings], records: Iterable[AnyRecord]) -> None:
    """Masks the secrets of a campaign from now on, and the secret options that earlier releases have logged."""
    for each in {(s.system, s.world, s.options, s.compose): s for s in configurations}.values():
        with suppress(UsageError):  # the jobs report this problem
            secrets.add_secrets(make_test(each))
    earlier = (s for each in records if isinstance(each, Started) for s in each.configurations.values())
    for name, value in {pair for s in earlier for pair in s.options}:
        masking.add_variables({name: value})


def restore(records: list[AnyRecord], configurations: Iterable[Settings]) -> list[AnyRecord]:
    """Returns the records with the secret options of these configurations."""
    pairs = {(s.system, pair) for s in configurations for pair in s.options}
    given = {(system, masked): pair for system, pair in pairs if (masked := masking.mask_data(pair)) != pair}

    def restore_options(s: Settings) -> Settings:
        return replace(s, options=tuple(given.get((s.system, masking.mask_data(p)), p) for p in s.options))

    def restore_record(record: AnyRecord) -> AnyRecord:
        match record:
            case Outcome() | Sabotaged():
                return replace(record, settings=restore_options(record.settings))
            case Started():
                restored = {label: restore_options(s) for label, s in record.configurations.items()}
                return replace(record, configurations=restored)
            case _:
                return record

    return [*map(restore_record, records)] if given else records
