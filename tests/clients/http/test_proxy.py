"""The API behind nginx, which rewrites paths, buffers responses, and may compress them."""

import pytest
from nginx import proxies
from store import http, records, request

KEYS = ["a//b", "a/b", "a/../b", "b", "..", "100%", "%2F", "a?b#c", "a+b", "a b", "/a", "a", "a/", "a&key=b", "ü\n"]
GZIP = "gzip on; gzip_types *; gzip_min_length 1;"


def test_every_key_is_reachable_by_parameter(tmp_path, member):
    with proxies(tmp_path, [member]) as [proxy]:
        url = f"{proxy}/v1/keys"
        for key in KEYS:
            request("PUT", url, params={"key": key}, content=key)
        assert {key: record["value"] for key, record in records(member, "").items()} == {key: key for key in KEYS}

        for key in KEYS:
            assert request("GET", url, params={"key": key}).text == key
            request("DELETE", url, params={"key": key})
        assert records(member, "") == {}


def test_etag_of_compressed_value_matches(tmp_path, member):
    with proxies(tmp_path, [member], GZIP) as [proxy]:
        url = f"{proxy}/v1/keys/text"
        request("PUT", url, content="old " * 100)
        read = request("GET", url)
        etag = read.headers["ETag"]
        assert read.headers["Content-Encoding"] == "gzip"
        assert etag.startswith("W/")

        request("GET", url, (304,), headers={"If-None-Match": etag})
        request("PUT", url, headers={"If-Match": etag}, content="new")
        request("PUT", url, (412,), headers={"If-Match": etag}, content="newer")
        assert request("GET", url).text == "new"


@pytest.mark.parametrize("rules", ["", GZIP], ids=["defaults", "gzip"])
def test_events_are_not_buffered(tmp_path, member, rules):
    """Heartbeats would need minutes to fill a buffer of nginx, so a buffered event makes the read time out."""
    with (
        proxies(tmp_path, [member], rules) as [proxy],
        http.stream("GET", f"{proxy}/v1/watch?key=a", timeout=45) as stream,
    ):
        lines = stream.iter_lines()
        assert "event: ready" in lines
        for value in ("1", "2", "3"):
            request("PUT", f"{member}/v1/keys/a", content=value)
            assert any(f'"value":"{value}"' in line for line in lines)
