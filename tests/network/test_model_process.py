"""Tests llama.cpp's own process: crashes, crafted files, cancelled requests and cleanup."""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import sys
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import psutil
import pytest
import trio
import trio.testing
from msgspec import structs

from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.extensions.serving.backends.llama_cpp.options import LoadOptions
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import Generated, InferTask, TokensGenerated
from support.harness.patience import HANG_S, until
from support.models.byte_gguf import serving
from support.models.inference_models import Heard, ask
from support.models.small_model import small_model
from support.processes.worker_processes import descendants, gone, only_worker, running

pytestmark = pytest.mark.long
SHORT = ask("What is the capital of France?", num_predict=8)
LONG = ask("Tell me a long story.", num_predict=200)


async def test_a_process_crash_fails_only_the_request_in_flight() -> None:
    model = await LlamaInference().load(small_model(256), options=LoadOptions(sequences=1))
    answers = list[Generated]()
    killed = list[psutil.Process]()

    async def answer(task: InferTask = SHORT) -> None:
        async with model.session(task) as session:
            answers.extend(await session.generate(Heard()))

    async def kill(_: TokensGenerated) -> None:
        if not killed:  # what it had said before its death comes, too
            nursery.start_soon(answer)
            await trio.testing.wait_all_tasks_blocked()
            killed.append(only_worker())
            killed[0].kill()

    async with trio.open_nursery() as nursery:
        await answer()
        with pytest.raises(ExecutionFailed, match="SIGKILL"):
            async with model.session(LONG) as session:
                await session.generate(kill)
    only_worker().send_signal(signal.SIGABRT)
    await until(lambda: not running(descendants()))
    await answer()
    assert len({(one.text, one.trace) for one in answers}) == 1 and len(answers) == 3
    left = descendants()
    await model.free()
    await gone(left)


async def test_a_cancelled_request_does_not_block_the_next_one() -> None:
    async def leave(_: TokensGenerated) -> None:
        request_scope.cancel()
        await trio.lowlevel.checkpoint()

    async with serving(small_model(4_096), sequences=1) as model:
        process = only_worker()
        for prompt in (LONG.prompts[0], "boat " * 3_000):  # the first chunk is a token, or the prefill's progress
            with trio.CancelScope() as request_scope:
                async with model.session(ask(prompt, num_predict=4_000)) as session:
                    await session.generate(leave)
            assert request_scope.cancelled_caught
            with trio.fail_after(HANG_S):
                async with model.session(SHORT) as session:
                    assert "Paris" in (await session.generate(Heard()))[0].text
        assert only_worker() == process


def test_a_file_that_aborts_llama_cpp_does_not_crash_the_node(tmp_path: Path) -> None:
    good = small_model(256, "Q4_0")
    key = b"llama.block_count"
    data = bytearray(Path(good.path).read_bytes())
    struct.pack_into("<I", data, data.index(key) + len(key) + 4, 0)
    (tmp_path / "bad.gguf").write_bytes(data)
    manifest = structs.replace(good.manifest, digest=sha256(data).digest())
    with pytest.raises(ExecutionFailed, match="killed by SIG"):
        trio.run(LlamaInference().load, replace(good, manifest=manifest, path=str(tmp_path / "bad.gguf")))
    assert not descendants()


NODE = """
import sys, trio
sys.path.insert(0, sys.argv[1])
from cyxnode.extensions.serving.backends.llama import LlamaInference
from cyxnode.protocol.inference import InferTask
from support.models.small_model import small_model

async def emit(event):
    print("writing", flush=True)

async def main():
    task = InferTask(prompts=("Tell me",), num_predict=4_000)
    async with LlamaInference().inference_session(small_model(4_096), task) as session:
        await session.generate(emit)

trio.run(main)
"""


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
async def test_no_process_outlives_its_node(number: signal.Signals) -> None:
    command = [sys.executable, "-c", NODE, os.path.dirname(os.path.dirname(__file__))]
    node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)  # noqa: ASYNC220
    assert node.stdout is not None
    with node, trio.fail_after(HANG_S):
        assert await trio.to_thread.run_sync(node.stdout.readline, abandon_on_cancel=True) == b"writing\n"
        left = descendants(node.pid)
        assert running(left)
        node.stdout.close()
        node.send_signal(number)
        await gone([*left, psutil.Process(node.pid)])
