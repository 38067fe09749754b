"""Finds the functions of a program in its ELF symbols or in Go's function table, and sets breakpoints on them."""

import contextlib
import mmap
import os
import re
import struct
from collections.abc import Callable, Collection, Iterator
from functools import cached_property
from typing import NamedTuple

BREAKPOINT = 0xCC
SINGLE_WRITES_MAX = 200
"""If more bytes than this must change, `Code` writes them with one large write instead of one write each."""

GO_TABLES = {b"\xfa\xff\xff\xff\0\0": 16, b"\xf0\xff\xff\xff\0\0": 18, b"\xf1\xff\xff\xff\0\0": 20}
"""The first bytes of Go's function table, and the release 1.x that introduced each format."""

OF_LANGUAGE = re.compile(r"_|(std|core|alloc|hashbrown|gimli|addr2line|rustc_demangle|panic_unwind)::")
"""Matches the functions of the compiler and the standard library in C, C++ and Rust."""

_WRAPPER = re.compile(r"(ba|da|a)?sh|busybox|sleep|tee|cat|tini|dumb-init|docker-init|runuser|su|sudo")
"""Matches the shells and helpers that run around a database. They have no failpoints."""
_INTERPRETER = re.compile(r"(python|ruby|perl|node|java|beam)[\d.]*(smp)?")
"""Matches interpreters and virtual machines. Their functions are not those of the database."""

_GENERATED = re.compile(r"([.-](func|range|deferwrap|gowrap|)\d+|-fm|\.cold)$|·dwrap·")
"""Matches closures, wrappers and parts of functions. The compiler generates these names, and the code may never run."""

_GO_BUILD = bytes.fromhex("3077af0c9274080241e1c107e6d618e6") + b"path\t"
"""In a Go program, these bytes come before the import path of `main`."""


class Function(NamedTuple):
    name: str
    publisher: str
    """The origin of a Go function, from its import path, such as `github.com/nats-io`. Empty for `main` and for other languages."""
    first_byte: int


NameGo = Callable[[str], tuple[str, str]]
"""Takes the symbol of a Go function. Returns its name and its publisher. An empty name means that the function is skipped."""
Demangle = Callable[[str], str]
"""The same for a symbol of C++ or Rust, without a publisher (machine/demangling.py)."""


def read_functions(path: str, demangle: Demangle, name_go: NameGo | None = None) -> dict[int, Function]:
    """Returns the functions of an x86-64 program by their offsets in its file. By default, omits the standard library."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as image:
        try:
            return (
                _read_elf(image, demangle, name_go or shorten_go_name)
                if image[:5] == b"\x7fELF\x02" and image[18] == 62
                else {}
            )
        except (struct.error, IndexError, KeyError):  # a packed program, or one without sections
            return {}


def list_sections(path: str) -> dict[str, range]:
    """Returns the names of a program's sections, such as `.debug_info`, with the addresses that the linker gave them."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as image:
        try:
            return {name: range(each[3], each[3] + each[5]) for name, each in _read_sections(image)}
        except (struct.error, IndexError):
            return {}


def _read_sections(image: mmap.mmap) -> list[tuple[str, tuple[int, ...]]]:
    (table,), (size, count, names) = struct.unpack_from("<Q", image, 40), struct.unpack_from("<3H", image, 58)
    headers = [struct.unpack_from("<IIQQQQI", image, table + i * size) for i in range(count)]
    return [(_read_text(image, headers[names][4] + each[0]), each) for each in headers]


def _read_elf(image: mmap.mmap, demangle: Demangle, name_go: NameGo) -> dict[int, Function]:
    sections = dict(listed := _read_sections(image))
    _, _, _, start, offset, length, _ = sections[".text"]
    go = next((each for name, each in sections.items() if name.endswith(".gopclntab")), None)
    symbols = sections.get(".symtab") or sections.get(".dynsym")
    named = [(at, *name_go(symbol)) for at, symbol in _list_go_functions(image, go[4], start)] if go else []
    # Some tables do not say where the code begins. A wrong guess would put breakpoints into the middle of instructions.
    # Go pads the space before a function with breakpoint instructions, so use these to check the addresses.
    if sum(image[address - start + offset - 1] == BREAKPOINT for address, _, _ in named) < len(named) / 2:
        named = []
    if not named and symbols:
        is_go = ".go.buildinfo" in sections
        for address, symbol in _list_symbols(image, symbols[4], symbols[5], listed[symbols[6]][1][4]):
            name, publisher = name_go(symbol) if is_go else (_name_native(symbol, demangle), "")
            named.append((address, name, publisher))
    found = (
        (address - start + offset, name, publisher)
        for address, name, publisher in named
        if name and start <= address < start + length
    )
    return {
        at: Function(name, publisher, image[at]) for at, name, publisher in found if image[at] != BREAKPOINT
    }


def _read_text(image: mmap.mmap, offset: int) -> str:
    return image[offset : image.find(b"\0", offset)].decode(errors="replace")


def _list_symbols(image: mmap.mmap, offset: int, size: int, names: int) -> Iterator[tuple[int, str]]:
    for name, kind, _, section, address, length in struct.iter_unpack(
        "<IBBHQQ", image[offset : offset + size]
    ):
        if kind & 15 == 2 and section and length:
            yield address, _read_text(image, names + name)


def _list_go_functions(image: mmap.mmap, table: int, text: int) -> Iterator[tuple[int, str]]:
    """Yields the address and the symbol of each function. `text` is the address of the program's code."""
    release = GO_TABLES.get(image[table : table + 6])
    if release is None:
        return
    if release == 16:
        count, _, names, _, _, _, entries = struct.unpack_from("<7Q", image, table + 8)
        base, layout = 0, struct.Struct("<QQ")
    else:
        count, _, base, names, _, _, _, entries = struct.unpack_from("<8Q", image, table + 8)
        base, layout = base or text, struct.Struct("<II")
    first = table + entries
    for address, details in layout.iter_unpack(image[first : first + count * layout.size]):
        (name,) = struct.unpack_from("<i", image, first + details + layout.size // 2)
        yield base + address, _read_text(image, table + names + name)


def shorten_go_name(symbol: str) -> tuple[str, str]:
    """Returns the name of a function without its import path, and its publisher. Both are empty for the standard library.

    >>> shorten_go_name("github.com/acme/db/wal.(*Log).sync"), shorten_go_name("net/http.Get")
    (('wal.Log.sync', 'github.com/acme'), ('', ''))
    """
    *folders, last = symbol.replace("[...]", "").partition("[")[0].split("/")
    if not (("." in folders[0] and ":" not in folders[0]) if folders else last.startswith("main.")):
        return "", ""
    if ".init" in last and re.match(r"[^.]+\.init\b", last):  # runs before `main`
        return "", ""
    if (
        len(folders) > 1 and last[:1] == "v" and re.match(r"v\d+\.", last)
    ):  # the path ends with the version of the module
        last = folders[-1] + last[last.index(".") :]
    publisher = "/".join(folders[: 2 if folders and folders[0].startswith("git") else 1])
    return last.replace("(*", "").replace(")", ""), publisher


def _name_native(symbol: str, demangle: Demangle) -> str:
    if symbol.startswith(("_Z", "_R")):
        return demangle(symbol)
    return "" if OF_LANGUAGE.match(symbol) else symbol


class Code:
    """The functions in the memory of one process."""

    def __init__(self, pid: int, functions: dict[int, Function]) -> None:
        """`functions` are those of the process's program. Raises OSError if the process has exited."""
        self._by_offset = functions
        self._mappings: list[tuple[range, int]] = []
        """The address range of each mapping of the program's code, and the value to add to a file offset to get its address."""
        self._memory = os.open(f"/proc/{pid}/mem", os.O_RDWR)
        program = os.readlink(f"/proc/{pid}/exe")
        with open(f"/proc/{pid}/maps") as maps:
            for span, rights, offset, _, _, *path in (line.rstrip("\n").split(None, 5) for line in maps):
                if rights == "r-xp" and path == [program]:
                    start, end = (int(each, 16) for each in span.split("-"))
                    self._mappings.append((range(start, end), start - int(offset, 16)))

    @cached_property
    def functions(self) -> dict[int, Function]:
        """The functions by their addresses."""
        return {
            at + shift: each
            for addresses, shift in self._mappings
            for at, each in self._by_offset.items()
            if at + shift in addresses
        }

    def read(self, address: int, size: int) -> bytes:
        """Returns a part of the memory, or nothing if the address is not valid."""
        try:
            return os.pread(self._memory, size, address)
        except (OSError, OverflowError):
            return b""

    def set_breakpoints(self, addresses: Collection[int], instruction: int = BREAKPOINT) -> None:
        self._write(dict.fromkeys(addresses, instruction))

    def remove_breakpoints(self, addresses: Collection[int]) -> None:
        self._write({at: self.functions[at].first_byte for at in addresses})

    def _write(self, changes: dict[int, int]) -> None:
        """Changes single bytes. This is safe while threads run, because each byte begins an instruction."""
        with contextlib.suppress(OSError, IndexError):  # the process has exited
            if len(changes) > SINGLE_WRITES_MAX:
                first = min(changes)
                code = bytearray(os.pread(self._memory, max(changes) + 1 - first, first))
                changes = {at: byte for at, byte in changes.items() if code[at - first] != byte}
                if len(changes) > SINGLE_WRITES_MAX:
                    for at, byte in changes.items():
                        code[at - first] = byte
                    os.pwrite(self._memory, code, first)
                    return
            for at, byte in changes.items():
                os.pwrite(self._memory, bytes([byte]), at)

    def close(self) -> None:
        os.close(self._memory)


_programs: dict[tuple[int, int, int], dict[int, Function]] = {}


class Process:
    """The code of a traced process. A shell or a similar wrapper has no failpoints."""

    def __init__(self, pid: int, demangle: Demangle) -> None:
        """Raises OSError if the process has exited."""
        self.has_failpoints = not _WRAPPER.fullmatch(os.path.basename(os.readlink(f"/proc/{pid}/exe")))
        self.code = Code(pid, read_program(pid, demangle))


def read_program(pid: int, demangle: Demangle) -> dict[int, Function]:
    """Like `read_functions`, for the program of a process. A shell or an interpreter has none."""
    path = f"/proc/{pid}/exe"
    name, file = os.path.basename(os.readlink(path)), os.stat(path)
    key = file.st_ino, file.st_size, file.st_mtime_ns  # no device: in lockstep, it differs on each node
    if key not in _programs:
        _programs[key] = (
            {} if _WRAPPER.fullmatch(name) or _INTERPRETER.fullmatch(name) else read_functions(path, demangle)
        )
    return _programs[key]


def forget_programs() -> None:
    """Makes `read_program` read each program again, because `demangle` now knows more names."""
    _programs.clear()


def find_own_publishers(path: str) -> tuple[str, ...]:
    """Returns the publishers of a Go program's own functions, as opposed to its libraries. Returns () if they are unknown."""
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as image:
        found = image.find(_GO_BUILD)
        main = _read_text(image, found + len(_GO_BUILD)).partition("\n")[0] if found >= 0 else ""
    return () if main in ("", "command-line-arguments") else ("", shorten_go_name(f"{main}/main.main")[1])


def read_own_functions(pid: int, demangle: Demangle) -> dict[int, Function]:
    """Like `read_functions`, for the program of a process. Leaves out libraries in Go, and what the compiler has added."""
    own = find_own_publishers(f"/proc/{pid}/exe")
    return {
        at: each
        for at, each in read_program(pid, demangle).items()
        if (not own or each.publisher in own) and not _GENERATED.search(each.name)
    }
