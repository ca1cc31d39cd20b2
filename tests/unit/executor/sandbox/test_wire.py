"""Frames to and from a worker, the seccomp program, hardware samples: pure parts of the process side."""

from __future__ import annotations

import os
import struct
import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from cyxnode.executor.device.failures import device_failure
from cyxnode.executor.limits import WORKER_FRAME_MAX_BYTES, WORKER_REPORT_MAX_BYTES
from cyxnode.executor.sandbox import seccomp, wire
from cyxnode.executor.sandbox.pipes import WorkerPipe
from cyxnode.executor.training.case import WantedChunks
from cyxnode.protocol.errors import ExecutionFailed, LocalError, RemoteError
from cyxnode.protocol.limits.compute import METRICS_MAX
from cyxnode.protocol.limits.deal import LOSSES_MAX, PROOF_MAX
from cyxnode.protocol.ports.compute import BatchDone, WorkDone
from cyxnode.protocol.tree import Part, ShownState, single
from support.harness.patience import HANG_S


@pytest.mark.parametrize("message", [BatchDone(1, 0, (2, 3), 4, 5), wire.Alive()])
def test_reports_round_trip(message: object) -> None:
    frame = wire.encode_frame(message)
    assert wire.frame_length(frame[:4]) == len(frame) - 4
    assert wire.decode_frame(frame[4:], wire.REPORTS) == message


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        b"\x93" * 1000,
        wire.encode_frame(wire.StopTraining())[4:],
        b"\x82\xa4kind\xa9BatchDone\xa4body\x80",
        b"\x82\xa4kind\xa9BatchDone\xa4body\xa1x",
        wire.encode_frame(wire.WorkerFailure("local", "no text"))[4:].replace(b"no text", b"\xff" * 7),
        b"\x82\xa4kind\xa9BatchDone\xa4body" + b"\x91" * 100_000 + b"\xc0",
        wire.encode_frame(BatchDone(1, 0, (0,) * (METRICS_MAX + 1), 1, 1))[4:],
        wire.encode_frame(WorkDone(1, bytes(32), bytes(4 * LOSSES_MAX + 4), b"", fault=False, ended=""))[4:],
        wire.encode_frame(ShownState({}, (bytes(32),) * 7, ()))[4:],  # type: ignore[arg-type]
        wire.encode_frame(ShownState({}, single(b"")._replace(weights=bytes(33)), ()))[4:],
        wire.encode_frame(ShownState({}, single(b""), (bytes(32),) * (PROOF_MAX + 1)))[4:],
    ],
)
def test_nonsense_from_a_worker_is_a_failed_execution(payload: bytes) -> None:
    with pytest.raises(ExecutionFailed, match="invalid message"):
        wire.decode_frame(payload, wire.REPORTS)


def test_only_results_may_be_large() -> None:
    """A decoded list of small integers takes 17 times its encoded size, which could exhaust the node's memory."""
    data = bytes(WORKER_REPORT_MAX_BYTES)
    revealed_state = ShownState({Part.WEIGHTS: data}, single(data), ())
    for result in WorkDone(1, bytes(32), b"", data, fault=False, ended=""), revealed_state:
        assert wire.decode_frame(wire.encode_frame(result)[4:], wire.REPORTS) == result
    with pytest.raises(ExecutionFailed, match="bytes of WantedChunks"):
        wire.decode_frame(wire.encode_frame(WantedChunks((0,) * len(data)))[4:], wire.REPORTS)


async def test_a_flood_of_reports_does_not_starve_other_tasks() -> None:
    turns = 0
    alive = wire.encode_frame(wire.Alive())

    def begin(commands: int, reports: int, errors: int) -> Any:
        for _ in range(100):
            os.write(reports, alive)
        return SimpleNamespace(kill=bool, ended=trio.lowlevel.checkpoint, close=bool)

    async def do_something_else() -> None:
        nonlocal turns
        while True:
            await trio.lowlevel.checkpoint()
            turns += 1

    async with WorkerPipe(begin) as pipe, trio.open_nursery() as nursery:
        nursery.start_soon(do_something_else)
        for _ in range(100):
            await pipe.receive(silence_max_s=HANG_S)
        nursery.cancel_scope.cancel()
    assert turns > 90


def test_frames_are_bounded_before_they_are_read() -> None:
    with pytest.raises(ExecutionFailed):
        wire.frame_length(struct.pack(">I", WORKER_FRAME_MAX_BYTES + 1))


@pytest.mark.parametrize(
    "error",
    [LocalError("m", field="model.nodes[0]", fix="f"), RemoteError("state"), ExecutionFailed("died", fix="f")],
)
def test_errors_keep_their_kind(error: LocalError | RemoteError | ExecutionFailed) -> None:
    back = wire.from_failure(wire.to_failure(error))
    assert type(back) is type(error)
    assert (str(back), back.message, back.fix) == (str(error), error.message, error.fix)


def test_filter_has_whole_instructions_and_short_jumps() -> None:
    code = seccomp.program()
    assert len(code) % 8 == 0
    count = len(code) // 8
    for place in range(count):
        kind, yes, no, _ = struct.unpack_from("<HBBI", code, 8 * place)
        if kind & 7 == 5:
            assert place + 1 + max(yes, no) < count


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="seccomp is a part of Linux")
def test_the_seccomp_filter_allows_threads_and_denies_forbidden_calls() -> None:
    script = """
import os, socket, threading, subprocess
from cyxnode.executor.sandbox.seccomp import confine
assert confine()
thread = threading.Thread(target=print, args=("thread",)); thread.start(); thread.join()
for attempt in (os.fork, socket.socket, lambda: os.execv("/bin/true", ["true"]), lambda: subprocess.run(["true"])):
    try:
        attempt()
    except PermissionError:
        print("denied")
"""
    outcome = subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=HANG_S, check=False
    )
    assert outcome.stdout.split() == ["thread", "denied", "denied", "denied", "denied"], outcome.stderr


@pytest.mark.parametrize("error", [MemoryError(), RuntimeError("CUDA error: misaligned address")])
def test_a_lack_of_memory_reaches_the_node_as_a_field(error):
    failure = wire.from_failure(wire.to_failure(device_failure(error)))
    assert failure.is_out_of_memory is isinstance(error, MemoryError)
