"""Plays scenes on the model of the disk, and searches for the random numbers that lead to a state."""

import tempfile
from collections import defaultdict
from collections.abc import Generator
from contextlib import chdir, contextmanager

from disk_scenes import ALLOCATIONS, START, WRITES, State, Step, list_steps, read_state

from sunder.machine.disk.file_systems import RULES, FileSystemName
from sunder.machine.disk.journal import PAGE_BYTES, SECTOR_BYTES, Draws, File, list_pages
from sunder.machine.disk.names import Folder
from sunder.machine.disk.tree import Tree


@contextmanager
def open_tree(name: FileSystemName) -> Generator[Tree]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as folder, chdir(folder):
        tree = Tree()
        tree.rules = RULES[name]
        yield tree


def play(tree: Tree, scene: str) -> None:
    for step in list_steps(scene):
        folder, name = _find_place(tree, step.path)
        if step.action in ("touch", "append") and name not in folder.live:
            tree.create(folder, name, 0o644)
        match step.action, folder.live.get(name, folder):
            case "fsync" | "fdatasync", inode:
                tree.begin_sync(inode, is_data_only=step.action == "fdatasync")()
            case "syncfs", _:
                tree.sync_all()
            case "mkdir", _:
                tree.make_folder(folder, name, 0o755)
            case "unlink" | "rmdir", _:
                tree.unlink(folder, name)
            case "rename", _:
                tree.rename(folder, name, *_find_place(tree, step.target))
            case "link", inode:
                tree.link(*_find_place(tree, step.target), inode)
            case _, file:
                assert isinstance(file, File), step
                _play_on_file(tree, file, step)


def _play_on_file(tree: Tree, file: File, step: Step) -> None:
    match step.action:
        case "append":
            file.write(file.size, step.content)
        case action if action in (*WRITES, "overwrite"):
            file.write(step.offset, step.content)
        case "truncate":
            file.truncate(step.size)
        case action if action in ALLOCATIONS:
            file.allocate(ALLOCATIONS[action], step.offset, step.size)
        case action:
            assert action in ("touch", "msync", "sync_file_range"), step
    if step.action in ("msync", "write-dsync", "write-sync"):
        tree.begin_sync(file, list_pages(step.offset, step.size), is_data_only=step.action != "write-sync")()


def _find_place(tree: Tree, path: str) -> tuple[Folder, str]:
    parent, _, name = path.rpartition("/")
    folder = tree.find(*_find_place(tree, parent)) if parent else tree.root
    assert isinstance(folder, Folder)
    return folder, name


def lose_power(name: FileSystemName, scene: str, draws: Draws) -> State:
    with open_tree(name) as tree:
        play(tree, f"{START}, {scene}")
        tree.power_loss(draws, written_back=True)
        return read_state()


class Odometer:
    """Counts through all answers to a series of questions. Later questions may depend on earlier answers."""

    def __init__(self) -> None:
        self._left: dict[object, list[int]] = {}

    def answer(self, question: object, limit: int) -> int:
        return self._left.setdefault(question, [*range(limit)])[0]

    def advance(self) -> bool:
        """Moves to the next combination. Returns False after the last one."""
        while self._left:
            question, (_, *left) = self._left.popitem()
            if left:
                self._left[question] = left
                return True
        return False


class Search(Draws):
    """Replaces chance with one odometer for the names, and one for each file. It tears writes only between pages."""

    def __init__(self) -> None:
        self.names = Odometer()
        self.files = defaultdict[object, Odometer](Odometer)

    def below(self, limit: int, *identity: object) -> int:
        match identity:
            case "mood", path:
                return self.files[path].answer(identity, 3)  # the other moods add no state
            case "write" | "resized", path, *_:
                return self.files[path].answer(identity, 2)
            case ("log",):
                return self.names.answer(identity, 2)
            case "torn", *_:
                return 0  # a torn write may still keep all of its sectors
            case "sector", path, write, int(sector):
                return self.files[path].answer((write, sector * SECTOR_BYTES // PAGE_BYTES), limit)
            case _, str(path), *_:
                return self.files[path].answer(identity, limit)
            case _:
                return self.names.answer(identity, limit)


def is_possible(name: FileSystemName, scene: str, state: State) -> bool:
    """Whether a power loss in the model can leave exactly this state.

    Files lose their writes independently. So for each choice of names, the search varies all files at once.
    """
    search, missing = Search(), {*state.items()}
    finished = set[object]()
    while True:
        found = lose_power(name, scene, search)
        if found.keys() == state.keys():
            missing -= found.items()
            if not missing:
                return True
            finished |= {path for path, odometer in search.files.items() if not odometer.advance()}
            if finished != search.files.keys():
                continue
        if not search.names.advance():
            return False
        search.files.clear()
        missing, finished = {*state.items()}, set[object]()
