"""The faults that are active on a disk."""

import errno


class Faults:
    """The active faults, and how many requests they have affected."""

    def __init__(self) -> None:
        self.fsyncs_to_fail = 0
        self.slow_ns = 0
        self.room: int | None = None
        """The free space in bytes while a fault fills the disk, otherwise None."""
        self.failed = self.late = self.refused = 0
        """The numbers of failed syncs, of delayed syncs, and of requests that were refused for lack of space."""

    def fit(self, content: bytes, old_bytes: int) -> bytes:
        """Returns the part of a write that fits on the disk. Raises OSError (ENOSPC) if nothing fits.

        The first `old_bytes` overwrite existing data, so they need no new space.
        """
        if self.room is None:
            return content
        inside = max(0, min(len(content), old_bytes))
        if not (fitting := content[: inside + self.take_room(len(content) - inside, whole=False)]):
            raise OSError(errno.ENOSPC, "")
        return fitting

    def take_room(self, wanted: int, *, whole: bool) -> int:
        """Returns how many of the `wanted` bytes can still be written before the disk is full.

        If `whole` is True, raises OSError (ENOSPC) unless all of them can be written.
        """
        room = self.room
        if room is None or not wanted:
            return wanted
        if wanted <= room:
            self.room = room - wanted
            return wanted
        self.refused += 1
        if whole:
            raise OSError(errno.ENOSPC, "")
        self.room = 0
        return room
