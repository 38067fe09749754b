"""Finds a key and its value in the bytes of an unknown format.

A value belongs to a key if it follows closely, with no other key and no end of a record between them. That holds for
most logs, snapshots and messages. It fails for compressed or encrypted bytes, so callers check it on other writes.
"""

import re
from collections.abc import Iterable, Iterator

from sunder.harness.common.wording import plain
from sunder.workloads import large_values

GAP_BYTES_MAX = 120

_TEXT = re.compile(rb"[ -~\r\n\t]*")
_NUMBER_OR_WORD = re.compile(rb"[\w-]")
_DIGITS = re.compile(rb"\d{1,18}")
_LARGE = re.compile(large_values.FORM.encode())


class Pattern:
    r"""Matches one key with any of some values.

    >>> Pattern("k7", [41]).locate(b'{"k70":41} {"k7":5},{"n":41} {"k7":"41"}')
    [(31, 38)]
    >>> Pattern("k7", [41]).locate(b"\x0a\x02k7\x12\x02410")
    [(2, 8)]
    >>> Pattern("k7", [41]).locate(b"\x0a\x02k7\x12\x80\x10large.41.abc")
    [(2, 19)]
    """

    def __init__(self, key: object, values: Iterable[object] = ()) -> None:
        self.key = plain(key).encode(errors="replace")
        self._any_key = re.compile(re.sub(rb"\d+", lambda _: rb"\d{1,20}", re.escape(self.key)))
        words = sorted({plain(each).encode(errors="replace") for each in values}, key=len, reverse=True)
        self._value = re.compile(b"|".join(map(re.escape, words)) or b"(?!)")

    def has_key(self, content: bytes) -> bool:
        return next(self._find_keys(content), None) is not None

    def may_match(self, content: bytes) -> bool:
        """Whether a value closely follows the key, even if both may be parts of longer words. That proves no copy."""
        ends = (each.end() for each in re.finditer(re.escape(self.key), content))
        return any(self._value.search(content, end, end + GAP_BYTES_MAX) for end in ends)

    def count_similar_keys(self, content: bytes) -> int:
        """Returns how many keys the bytes have that differ from this one only in their numbers, if at all."""
        return len({*self._any_key.findall(content)})

    def locate(self, content: bytes) -> list[tuple[int, int]]:
        """Returns the span of each match, from the start of the key to the end of its value. A large value includes its padding."""
        found: list[tuple[int, int]] = []
        for start, end in self._find_keys(content):
            other = self._any_key.search(content, end, end + GAP_BYTES_MAX)
            for value in self._value.finditer(content, end, other.start() if other else end + GAP_BYTES_MAX):
                large = _LARGE.match(content, value.start() - len(large_values.PREFIX))
                if large and large.span(1) == value.span() and not _ends_record(content[end : large.start()]):
                    found.append((start, large.end()))
                    break
                if not large and _is_value(content, end, *value.span()):
                    found.append((start, value.end()))
                    break
        return found

    def _find_keys(self, content: bytes) -> Iterator[tuple[int, int]]:
        start = content.find(self.key) if self.key else -1
        while start >= 0:
            end = start + len(self.key)
            if is_whole_key(content, start, end):
                yield start, end
            start = content.find(self.key, end)


def is_whole_key(content: bytes, start: int, end: int) -> bool:
    """Whether a key ends here, and is not the beginning of a longer one."""
    return _has_length(content, start, end) or not _NUMBER_OR_WORD.match(content, end)


def find_numbers(content: bytes, start: int, end: int, prefix_bytes: int) -> Iterator[tuple[int, bytes]]:
    r"""Yields each decimal number in a part of the bytes, with the bytes before it. A byte with its length becomes `#`.

    >>> [*find_numbers(b'k7:[3, \xc4\x02417]', 2, 20, 2)]
    [(3, b':['), (41, b'\xc4#')]
    """
    for digits in _DIGITS.finditer(content, start, end):
        at, prefix = digits.start(), content[max(0, digits.start() - prefix_bytes) : digits.start()]
        # In a binary format, another digit may follow a value by chance.
        sizes = (n for n in range(1, len(digits[0]) + 1) if _has_length(content, at, at + n))
        if size := next(sizes, 0):
            yield int(digits[0][:size]), prefix[:-1] + b"#"
        else:
            yield int(digits[0]), prefix


def _has_length(content: bytes, start: int, end: int) -> bool:
    """Whether the byte before a word is its length, as in most binary formats. The word then ends even if a letter follows."""
    return start > 0 and content[start - 1] in (end - start, 0xA0 + end - start)  # the latter is MessagePack


def _is_value(content: bytes, key_end: int, start: int, end: int) -> bool:
    gap = content[key_end:start]
    if gap and _has_length(content, start, end) and not _TEXT.fullmatch(gap):
        return True
    if not gap or _NUMBER_OR_WORD.match(content, end) or _NUMBER_OR_WORD.match(content, start - 1):
        return False
    if not _TEXT.fullmatch(gap):  # a short value may be there by chance
        return gap.endswith((b"\0", b'"'))
    is_size = gap.endswith((b"$", b"*", b"."))  # a length in RESP, or a part of a time
    return not (is_size or _ends_record(gap))


def _ends_record(gap: bytes) -> bool:
    """Whether the bytes between a key and a value are text that separates them."""
    ends_line = b"\n" in gap.replace(b"\r\n", b"") and bool(gap.strip())
    return bool(_TEXT.fullmatch(gap)) and (ends_line or _closes_bracket(gap))


def _closes_bracket(text: bytes) -> bool:
    depth = 0
    for byte in text:
        depth += (byte in b"{[") - (byte in b"}]")
        if depth < 0:
            return True
    return False
