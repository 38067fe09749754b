"""Bigtable's client joins the chunks of a row. The emulator never splits a cell, so these tests supply the answers."""

from typing import Any

import pytest

pytestmark = pytest.mark.nightly  # only the night installs the driver

START, END = {"value": b'"ab', "value_size": 6}, {"value": b'cd"', "commit_row": True}


def read(*answers: list[dict[str, Any]]) -> object:
    from google.cloud.bigtable_v2 import ReadRowsResponse

    from sunder.harness.databases.bigtable import Client

    class Answered(Client):
        def ask(self, method: str, **request: object) -> list[ReadRowsResponse]:
            return [ReadRowsResponse(chunks=chunks) for chunks in answers]

    return Answered().read("k")


def test_a_row_has_the_value_of_its_newest_cell() -> None:
    assert read() is read([]) is None
    assert read([{"value": b"2"}, {"value": b"1", "commit_row": True}]) == 2


def test_a_cell_may_be_split_within_an_answer_and_across_answers() -> None:
    assert read([START, END]) == read([START], [END]) == "abcd"


def test_a_reset_drops_the_chunks_before_it() -> None:
    assert read([{"value": b"1"}, START, {"reset_row": True}], [START, END]) == "abcd"
    assert read([{"value": b"1"}, {"reset_row": True}]) is None


def test_a_row_without_its_end_is_an_error_and_not_a_missing_value() -> None:
    with pytest.raises(ConnectionError, match="in the middle of a row"):
        read([{"value": b"1"}])
