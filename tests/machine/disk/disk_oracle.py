"""Knows what the syncs of a scene have promised. It shares no code with the model of the disk.

The rule is that of POSIX: each byte, size and name has a value that it has had since its last sync.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby

from disk_scenes import PAGE, WRITES, State, Step, list_steps


class File:
    def __init__(self) -> None:
        self.content = b""
        self.sizes = {0}
        """The sizes since the last sync."""
        self.versions = defaultdict[int, set[bytes]](lambda: {bytes(PAGE)})
        """The contents of each page since its last sync, by offset."""

    def play(self, step: Step) -> None:
        size = len(self.content)
        match step.action:
            case "append":
                self._write(size, step.content)
            case action if action in (*WRITES, "overwrite"):
                self._write(step.offset, step.content)
            case "truncate":
                self._change(self.content[: step.size].ljust(step.size, b"\0"))
            case "allocate":
                self._change(self.content.ljust(step.end, b"\0"))
            case "zero":
                self._write(step.offset, bytes(step.size))
            case "punch" | "zero-inside" if step.offset < size:
                self._write(step.offset, bytes(min(step.end, size) - step.offset))
            case _:
                pass
        if step.action in ("msync", "write-dsync", "write-sync"):
            self._sync_pages(step.offset, step.end)
            if data := self.content[step.offset : step.end].rstrip(b"\0"):  # a hole needs no size
                self.sizes = {max(each, step.offset + len(data)) for each in self.sizes}

    def sync(self) -> None:
        self.versions.clear()
        self._sync_pages(0, len(self.content))
        self.sizes = {len(self.content)}

    def allows(self, state: State, path: str) -> bool:
        found = state.get(path)
        if found is None or not min(self.sizes) <= len(found) <= max(self.sizes):
            return False
        return all(
            byte in allowed
            for at in range(0, len(found), PAGE)
            if _read_page(found, at) not in self.versions[at]
            for (byte, *allowed), _ in groupby(zip(found[at:], *self.versions[at], strict=False))
        )

    def _write(self, offset: int, new: bytes) -> None:
        self._change(self.content[:offset].ljust(offset, b"\0") + new + self.content[offset + len(new) :])

    def _change(self, content: bytes) -> None:
        self.content = content
        self.sizes.add(len(content))
        for at in range(0, max(self.sizes), PAGE):
            self.versions[at].add(_read_page(content, at))

    def _sync_pages(self, start: int, end: int) -> None:
        for at in range(start - start % PAGE, end, PAGE):
            self.versions[at] = {_read_page(self.content, at)}


class Folder:
    def __init__(self) -> None:
        self.names: dict[str, File | Folder] = {}
        self.versions: dict[str, list[File | Folder | None]] = {}
        """What each name has referred to since the last sync. None means that it did not exist."""

    def add(self, name: str, inode: File | Folder) -> None:
        self.names[name] = inode
        self.versions.setdefault(name, [None]).append(inode)

    def remove(self, name: str) -> None:
        del self.names[name]
        self.versions[name].append(None)

    def sync(self) -> None:
        self.versions = {name: [inode] for name, inode in self.names.items()}

    def allows(self, state: State, path: str) -> bool:
        if path and (path, None) not in state.items():
            return False
        allowed = {f"{path}/{name}".lstrip("/"): inodes for name, inodes in self.versions.items()}
        found = {each for each in state if each.rpartition("/")[0] == path}
        return found <= allowed.keys() and all(
            any(inode.allows(state, child) if inode else child not in state for inode in inodes)
            for child, inodes in allowed.items()
        )

    def walk(self, prefix: str = "") -> Iterator[tuple[str, File | Folder]]:
        for name, inode in self.names.items():
            yield prefix + name, inode
            if isinstance(inode, Folder):
                yield from inode.walk(f"{prefix}{name}/")


class Oracle:
    def __init__(self, scene: str) -> None:
        self.root = Folder()
        self.play(scene)

    @property
    def inodes(self) -> dict[str, File | Folder]:
        return {".": self.root, **dict(self.root.walk())}

    def allows(self, state: State) -> bool:
        """Whether a state after a power loss has everything that was synced."""
        return self.root.allows(state, "")

    def play(self, scene: str) -> None:
        for step in list_steps(scene):
            self._play_step(step)

    def _play_step(self, step: Step) -> None:
        folder, name = self._find_place(step.path)
        if step.path not in self.inodes:
            folder.add(name, Folder() if step.action == "mkdir" else File())
        match step.action, self.inodes[step.path]:
            case "fsync" | "fdatasync", inode:
                inode.sync()
            case "syncfs", _:
                for inode in self.inodes.values():
                    inode.sync()
            case "unlink" | "rmdir", _:
                folder.remove(name)
            case "link" | "rename", inode if self.inodes.get(step.target) is not inode:
                target, new = self._find_place(step.target)
                target.add(new, inode)
                if step.action == "rename":
                    folder.remove(name)
            case _, File() as file:
                file.play(step)
            case _:
                pass

    def _find_place(self, path: str) -> tuple[Folder, str]:
        parent, _, name = path.rpartition("/")
        folder = self.inodes[parent or "."]
        assert isinstance(folder, Folder), path
        return folder, name


def _read_page(content: bytes, offset: int) -> bytes:
    return content[offset : offset + PAGE].ljust(PAGE, b"\0")
