"""Lets Hypothesis generate scenes in which every step succeeds."""

from random import Random

from disk_oracle import File, Folder, Oracle
from disk_scenes import ALLOCATIONS, PAGE, START, WRITES
from hypothesis import strategies as st

# An action that is listed twice is chosen twice as often.
CONTENTS = (
    "write",
    "write",
    "write",
    "write-zeros",
    "append",
    "truncate",
    "truncate",
    "allocate",
    *ALLOCATIONS,
)
NAMES = ("touch", "touch", "rename", "rename", "rename", "link", "unlink", "mkdir", "rmdir", "rename-folder")
SYNCS = (
    *("fsync", "fdatasync", "fsync-folder") * 2,
    *("write-dsync", "write-sync", "msync", "sync_file_range"),
)
OFFSETS = (0, 0, 100, 4000, PAGE, PAGE + 100, 2 * PAGE, 3 * PAGE)
SIZES = (1, 100, 1000, PAGE, PAGE, 2 * PAGE)


@st.composite
def scenes(draw: st.DrawFn) -> str:
    """A scene prepares some files, and may sync the whole disk. Then it changes names and contents, and syncs some."""
    random = draw(st.randoms(use_true_random=True))  # otherwise, many scenes differ in only one step
    actions = random.choices((*CONTENTS, "touch", "link"), k=random.randint(0, 3))
    if random.randint(0, 3):
        actions.append("syncfs")
    for _ in range(random.randint(1, 3)):
        changes = random.choices(NAMES, k=random.randint(0, 2))
        changes += random.choices(CONTENTS, k=random.randint(0, 2))
        random.shuffle(changes)
        actions += [*changes, random.choice(SYNCS)]
    actions += random.choices(NAMES + CONTENTS, k=random.randint(0, 1))
    oracle, steps, last_path = Oracle(START), list[str](), ""
    for action in actions:
        possible = _list_possible(action, oracle.inodes)
        related = [step for step in possible if step.split()[1] == last_path]
        if possible:
            steps.append(step := random.choice(related if related and _stays(action, random) else possible))
            oracle.play(step)
            if action in (*CONTENTS, "touch") or last_path not in oracle.inodes:
                last_path = step.split()[2 if action == "rename" else 1]
    return ", ".join(steps)


def _stays(action: str, random: Random) -> bool:
    """Whether a step uses the file that was last written."""
    return random.random() < (0.2 if action in NAMES else 0.7)


def _list_possible(action: str, inodes: dict[str, File | Folder]) -> list[str]:
    sizes = {path: len(each.content) for path, each in inodes.items() if isinstance(each, File)}
    if action in NAMES:
        return _list_name_changes(inodes)[action]
    if action in (*WRITES, *ALLOCATIONS, "sync_file_range"):
        return [
            f"{action} {path} {at} {size}"
            for path, end in sizes.items()
            for at in (*OFFSETS, end)
            for size in SIZES
        ]
    if action == "msync":
        return [
            f"msync {path} {at} {min(PAGE, end - at)}"
            for path, end in sizes.items()
            for at in range(0, end, PAGE)
        ]
    if action == "truncate":
        return [f"truncate {path} {size}" for path in sizes for size in OFFSETS]
    if action == "fsync-folder":
        return [f"{sync} {path}" for path in inodes if path not in sizes for sync in ("fsync", "fdatasync")]
    return ["syncfs ."] if action == "syncfs" else [f"{action} {path}" for path in sizes]


def _list_name_changes(inodes: dict[str, File | Folder]) -> dict[str, list[str]]:
    files = [path for path, each in inodes.items() if isinstance(each, File)]
    folders = {path: each for path, each in inodes.items() if isinstance(each, Folder) and path != "."}
    places = ["c", *(f"{folder}/{name}" for folder in folders for name in ("old", "new"))]
    free = [path for path in places if path not in inodes]
    return {
        "touch": [f"touch {path}" for path in free],
        "mkdir": [f"mkdir {path}" for path in free],
        "unlink": [f"unlink {path}" for path in files],
        "rmdir": [f"rmdir {path}" for path, folder in folders.items() if not folder.names],
        "link": [f"link {old} {new}" for old in files for new in free],
        "rename": [f"rename {old} {new}" for old in files for new in files + free if new != old],
        "rename-folder": [
            f"rename {old} {new}" for old in folders for new in free if not new.startswith(old)
        ],
    }
