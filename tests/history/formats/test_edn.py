"""EDN is read in the same way as by Clojure, and invalid input is rejected quickly."""

from fractions import Fraction
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sunder.history.formats import edn
from sunder.history.formats.edn import Keyword, List, Set, Symbol, Tagged, text_of
from sunder.history.formats.events import scalar
from sunder.history.history import Malformed


def one(text: str) -> Any:
    (value,) = edn.forms(text)
    return value


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("nil", None),
        (r'#"\d+\.a"', r"\d+\.a"),
        ("true", True),
        ("-12", -12),
        ("+3", 3),
        ("12N", 12),
        ("1.5e3", 1500.0),
        ("2M", 2.0),
        ("3/4", Fraction(3, 4)),
        ("0x1F", 31),
        ("2r101", 5),
        ('"a\\n\\"b\\u0041"', 'a\n"bA'),
        ("\\a", "a"),
        ("\\newline", "\n"),
        ("\\u0041", "A"),
        ("\\(", "("),
        ("[1, 2,,3]", [1, 2, 3]),
        ("(1 2)", [1, 2]),
        ("#{1 2}", [1, 2]),
        ("{:a 1, :b/c [2]}", {"a": 1, "b/c": [2]}),
        ("[1 #_ [2 3] 4 #_ #_ 5 6]", [1, 4]),
        ("^{:meta true} [1]", [1]),
        ("#jepsen.history.Op{:f :read}", {"f": "read"}),
        ("; all of it\n 7 ; and after", 7),
        ("a.b/c-d", "a.b/c-d"),
        ("-", "-"),
    ],
)
def test_forms_are_read_as_in_clojure(text: str, value: Any) -> None:
    assert one(text) == value


def test_keywords_symbols_and_strings_differ() -> None:
    kinds = [type(one(text)) for text in (":a", "a", '"a"')]
    assert kinds == [Keyword, Symbol, str]


def test_unknown_tags_are_kept() -> None:
    tagged = one('#inst "2024-01-01"')
    assert isinstance(tagged, Tagged)
    assert (tagged.tag, tagged.value) == ("inst", "2024-01-01")


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("[1 2", "line 1: '[' is never closed; add the missing bracket"),
        ("\n\n{:a", "line 3: '{' is never closed; add the missing bracket"),
        ("\n{:a}", "line 2: a key of a map has no value"),
        ("[1)", "line 1: '[' is never closed"),
        (")", "line 1: unexpected ')'"),
        ('[1 "abc', "line 1: a string that is never closed"),
        ("12ab", "line 1: 12ab is not a number"),
        ("1/0", "line 1: 1/0 is not a number"),
        ("9" * 10_000, "a number has more than 400 digits"),
        ("##What", "line 1: ##What is not a number"),
        ("[" * 100_000, "more than 200 nested brackets"),
        ("#_ " * 100_000, "more than 200 nested brackets"),
        ("#a" * 5 + " ", "is never closed"),
        ("\\", "unexpected"),
        ("#_", "line 1: a value is missing"),
    ],
)
def test_errors_name_the_line(text: str, complaint: str) -> None:
    with pytest.raises(Malformed) as told:
        list(edn.forms(text))
    assert complaint in str(told.value)
    assert "\n" not in str(told.value)
    assert len(str(told.value)) < 300


_VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False)
    | st.text(st.characters(exclude_categories=["Cs"]), max_size=8)
    | st.sampled_from([Keyword("a"), Keyword("n/b"), Fraction(22, 7)]),
    lambda inner: (
        st.lists(inner, max_size=4).map(List)
        | st.lists(inner, max_size=4)
        | st.dictionaries(st.sampled_from([Keyword("k"), Keyword("l"), "m", 1]), inner, max_size=3)
        | st.lists(st.integers(), max_size=3, unique=True).map(Set)
    ),
    max_leaves=12,
)


@pytest.mark.slow
@given(_VALUES)
def test_values_are_read_back_unchanged(value: Any) -> None:
    written = text_of(value)
    again = one(written)
    assert text_of(again) == written
    assert type(again) is type(value)
    assert again == value


@pytest.mark.slow
@given(_VALUES, _VALUES)
def test_different_values_have_different_scalars(a: Any, b: Any) -> None:
    assert scalar(a) == scalar(one(text_of(a)))
    if scalar(a) == scalar(b):
        assert type(a) is type(b) or isinstance(a, list) == isinstance(b, list)
        assert a == b or isinstance(a, Set)
