"""Tests which client requests the parser accepts."""

import pytest

from sunder.store.api import HEAD_BYTES_MAX, BadRequest, RequestParser

HEAD = b"PUT /kv/b/k HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked\r\n"


@pytest.mark.parametrize("chunk_bytes", [1, 16, 1_000])
def test_chunks_of_a_body_do_not_count_as_headers(chunk_bytes: int) -> None:
    parser = RequestParser(1 << 20)
    parser.feed(HEAD + b"\r\n")
    chunk = b"%x\r\n%b\r\n" % (chunk_bytes, b"x" * chunk_bytes)
    count = 4 * HEAD_BYTES_MAX // chunk_bytes
    for _ in range(count):
        assert parser.feed(chunk) == []
    [request] = parser.feed(b"0\r\n\r\n")
    assert len(request.body) == count * chunk_bytes


def test_endless_headers_are_refused() -> None:
    parser = RequestParser(1 << 20)
    parser.feed(HEAD)
    with pytest.raises(BadRequest):
        for _ in range(HEAD_BYTES_MAX):
            parser.feed(b"X: y\r\n")


@pytest.mark.parametrize("origin", [b"https://evil.example", b"null", b"http://n1"])
def test_requests_of_web_pages_are_refused(origin: bytes) -> None:
    with pytest.raises(BadRequest, match="a web page sent this request"):
        RequestParser(100).feed(HEAD + b"Origin: " + origin + b"\r\n\r\n")
