"""What a campaign has learnt from its jobs, in a file of its folder. `--resume` continues with it."""

from contextlib import suppress
from pathlib import Path
from typing import ClassVar, Self

import msgspec

from sunder.harness.results import run_folder
from sunder.history import limits


class Memory(msgspec.Struct):
    file: ClassVar[str]

    campaign: int

    @classmethod
    def load(cls, folder: Path, campaign: int) -> Self:
        """Returns what is saved for this campaign in `folder`. It is empty if the file is missing or damaged."""
        with suppress(OSError, ValueError, msgspec.MsgspecError, RecursionError):
            saved = msgspec.json.decode(limits.read_stored_file(folder / cls.file), type=cls)
            if saved.campaign == campaign:
                return saved
        return cls(campaign)

    def save(self, folder: Path) -> None:
        run_folder.write_file(folder / self.file, msgspec.json.encode(self))
