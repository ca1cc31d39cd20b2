"""A Rust panic in a model process fails one request, and the process goes on."""

from __future__ import annotations

from types import SimpleNamespace

from cyxnode.extensions.serving.backends.llama_cpp.batching import BatchTimer
from cyxnode.extensions.serving.backends.llama_cpp.engine import ActiveRequest
from cyxnode.extensions.serving.backends.llama_cpp.messages import ModelRequest
from cyxnode.extensions.serving.backends.llama_cpp.process import ModelProcess
from cyxnode.extensions.serving.backends.llama_cpp.spinning import SpinGovernor, SpinTimer, shorten_spinning
from cyxnode.protocol.inference import InferTask
from support.harness.panics import panic


def test_a_model_process_ends_a_request_that_panics():
    reports = []
    request = ActiveRequest(ModelRequest(InferTask(prompts=("a",))), 0, reports.append)
    engine = SimpleNamespace(generate=panic)
    timers = {"_batch_timer": BatchTimer(), "_spin_timer": SpinTimer(SpinGovernor(1, shorten_spinning))}
    process = SimpleNamespace(_requests={1: request}, _engine=engine, _send=reports.append, **timers)
    ModelProcess._serve(process, 1)
    assert "PanicException" in reports[0].failure.message
