"""A Rust panic fails one request, like any other error. PyO3 does not derive it from Exception."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from cyxnode.common.panics import panics_as_errors
from cyxnode.extensions.serving.backends.llama_cpp.batching import BatchTimer
from cyxnode.extensions.serving.backends.llama_cpp.engine import ActiveRequest
from cyxnode.extensions.serving.backends.llama_cpp.messages import ModelRequest
from cyxnode.extensions.serving.backends.llama_cpp.process import ModelProcess
from cyxnode.extensions.serving.backends.llama_cpp.spinning import SpinGovernor, SpinTimer, shorten_spinning
from cyxnode.ledger.server.http import answer
from cyxnode.protocol.inference import InferTask
from support.harness.panics import panic


def test_an_interrupt_is_no_panic():
    with pytest.raises(KeyboardInterrupt), panics_as_errors():
        raise KeyboardInterrupt


def test_the_chain_answers_a_request_that_panics():
    reply = json.loads(answer(panic, b'{"jsonrpc": "2.0", "id": 1, "method": "getSlot"}'))
    assert "panicked" in reply["error"]["message"]


def test_a_model_process_ends_a_request_that_panics():
    reports = []
    request = ActiveRequest(ModelRequest(InferTask(prompts=("a",))), 0, reports.append)
    engine = SimpleNamespace(generate=panic)
    timers = {"_batch_timer": BatchTimer(), "_spin_timer": SpinTimer(SpinGovernor(1, shorten_spinning))}
    process = SimpleNamespace(_requests={1: request}, _engine=engine, _send=reports.append, **timers)
    ModelProcess._serve(process, 1)
    assert "PanicException" in reports[0].failure.message
