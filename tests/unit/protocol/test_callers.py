"""The Host and Origin checks of local ports admit this machine's programs and pages, and no other site."""

from __future__ import annotations

import pytest

from cyxnode.protocol.callers import refusal_reason


@pytest.mark.parametrize("host", ["127.0.0.1:8899", "localhost", "[::1]:80", "127.0.0.2"])
@pytest.mark.parametrize("origin", ["", "http://localhost:3000", "https://127.0.0.1", "http://[::1]:5173"])
def test_a_local_host_and_origin_are_accepted(host: str, origin: str) -> None:
    assert refusal_reason(host, origin) == ""


@pytest.mark.parametrize(
    ("host", "origin"),
    [
        ("localhost", "https://example.org"),
        ("localhost", "null"),
        ("localhost", "http://localhost.example.org"),
        ("localhost", "http://localhost@example.org"),
        ("localhost", "file://localhost"),
        ("localhost", "http://[broken"),
        # DNS rebinding: a foreign name resolves to this machine.
        ("example.org:8899", ""),
        ("example.org:8899", "http://example.org:8899"),
        ("127.0.0.1.example.org", ""),
        ("10.0.0.7", ""),
        ("[broken", ""),
        ("", ""),
    ],
)
def test_a_foreign_host_or_origin_is_refused(host: str, origin: str) -> None:
    assert refusal_reason(host, origin)
