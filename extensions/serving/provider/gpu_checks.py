"""Checks that llama.cpp generates text with all layers on the GPU, and that GPU and CPU accept each other's text."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from ....common.hints import installer_command
from ....common.installer import LLAMA_GPU_LIBRARIES, installed_llama_build
from ....executor.local_slots import SlotPlan
from ....node.hardware.extension import GpuChecks, NamedCheck
from ....protocol.errors import CyxError
from ....protocol.inference import Generated, InferTask, TokensGenerated
from ....protocol.limits.shared import MICRO
from ....protocol.problems import Problem
from ..backends.llama import LlamaModel
from ..gguf.location import gguf_file
from ..models.kinds.llama import LlamaSource, draft_gguf
from ..models.record import RegisteredModel
from .model_device import find_model_device

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
TASK = InferTask(prompts=("Describe a harbour at dawn.",), num_predict=64, temperature_micro=700_000, seed=1)
_CONTEXT_TOKENS = 256


class CompletionChecks(GpuChecks):
    def on_free_gpu(self, plan: SlotPlan) -> Iterator[NamedCheck]:
        yield "completion with llama.cpp", check_completion(plan)


async def check_completion(plan: SlotPlan) -> tuple[bool | None, str | Problem]:
    """Download and convert a small model, and run it in the sandbox. Return whether it passed, and the details.

    The verdict is None without a suitable llama.cpp or the model. A GPU build that does not work is a failure.
    """
    device = await find_model_device(plan)
    if device.problem and installed_llama_build() in LLAMA_GPU_LIBRARIES:
        return False, Problem.with_fix(device.problem, device.fix)
    if device.problem:
        return None, Problem.with_fix(f"not run: {device.problem}", device.fix)
    if device.gpu is None and plan.device != "cpu":
        return None, Problem.with_fix("not run: llama.cpp is the CPU build", installer_command("--llama", "cu128"))
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="cyxnode-model-")))
        try:
            path = gguf_file(MODEL, folder, lambda _: None)
        except CyxError as error:  # The GPU has no part in the download or the conversion.
            return None, Problem.of(error).after("not run")
        registered = RegisteredModel(draft_gguf("example", path, context=_CONTEXT_TOKENS).record, folder)
        source = LlamaSource(plan.sandbox)
        model = await source.load(registered, device.placement)
        stack.push_async_callback(model.free)
        placement = model.placement
        layers = f"{placement.device} ({placement.backend}), {placement.gpu_layers} of {placement.layers} layers"
        if device.gpu is not None and placement.gpu_layers < placement.layers:
            return False, f"{layers}; the others stayed on the CPU"
        reference = await source.load(registered, replace(device.placement, gpu=""))
        stack.push_async_callback(reference.free)
        passed, detail = await verify_mutually(model, reference)
    return passed, f"{layers}: {detail}"


async def verify_mutually(model: LlamaModel, reference: LlamaModel) -> tuple[bool, str]:
    """Let each model verify the other's completion as a juror. Return whether both accept, and the details."""
    if not model.placement.verifiable:
        return False, "the sampler hook does not work in this build, so the node would sell only conversations"
    excess_ppm = 0
    # The GPU generates last, so that compiling its kernels does not count against its throughput.
    for worker, juror in ((reference, model), (model, reference)):
        response = await _generate(worker)
        async with juror.session(TASK) as session:
            verdict = await session.check(response)
        if not verdict.ok:
            return False, f"a juror on {juror.placement.device} rejects the completion: {verdict.reason}"
        excess_ppm = max(excess_ppm, verdict.excess_ppm)
    tokens_per_s = 1_000 * response.generated_tokens / max(1, response.compute_ms)
    return True, (
        f"{tokens_per_s:.1f} tokens/s; it and the CPU accept each other's completions, "
        f"using {excess_ppm / MICRO:.0%} of the tolerance"
    )


async def _generate(model: LlamaModel) -> Generated:
    async def discard(_: TokensGenerated) -> None:
        await trio.lowlevel.checkpoint()

    async with model.session(TASK) as session:
        (response,) = await session.generate(discard)
    return response
