"""A Rust panic fails one request, like any other error. PyO3 does not derive it from Exception."""

from __future__ import annotations

import json

import pytest

from cyxnode.common.panics import panics_as_errors
from cyxnode.ledger.server.http import answer
from support.harness.panics import panic


def test_an_interrupt_is_no_panic():
    with pytest.raises(KeyboardInterrupt), panics_as_errors():
        raise KeyboardInterrupt


def test_the_chain_answers_a_request_that_panics():
    reply = json.loads(answer(panic, b'{"jsonrpc": "2.0", "id": 1, "method": "getSlot"}'))
    assert "panicked" in reply["error"]["message"]
