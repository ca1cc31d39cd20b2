"""Counts how often jurors reject honest completions of a real model, and pass those of a cheaper quantisation.

Workers and jurors are sandboxed llama.cpp processes with SmolLM2-135M. They differ in batch size, prefix cache and back
end. A juror sees what it sees in a job, which excludes the worker's logits.
"""

from __future__ import annotations

import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any
from unittest.mock import patch

import psutil
import pytest
import trio

from cyxnode.extensions.serving.backends.llama import LlamaInference, LlamaModel
from cyxnode.extensions.serving.backends.llama_cpp.options import ANY_GPU, LoadOptions
from cyxnode.extensions.serving.backends.placement import ModelPlacement
from cyxnode.protocol.inference import InferenceCheck, InferTask, Penalties
from support.models.small_model import small_model
from support.programs.vulkan import vulkan_environment

TOKENS = 64
VULKAN_TOKENS = 20  # lavapipe takes up to three seconds for each
TOPICS = ("tides", "bread", "chess", "volcanoes", "bicycles", "bees", "glass", "sleep")
_ESSAY = {"type": "object", "properties": {"essay": {"type": "string", "minLength": 400}}, "required": ["essay"]}
SETTINGS: tuple[dict[str, Any], ...] = (
    {},
    {"temperature_micro": 700_000},
    {"temperature_micro": 1_000_000, "top_k": 200, "top_p_ppm": 900_000, "min_p_ppm": 20_000},
    {"temperature_micro": 700_000, "penalties": Penalties(repetition_micro=1_200_000, frequency_micro=300_000)},
    {"temperature_micro": 700_000, "form": json.dumps(_ESSAY)},
    {"temperature_micro": 700_000, "system": "A boat left the harbour at dawn. " * 35, "salt": "shared prefix"},
)


@dataclass
class Verdicts:
    """A juror's verdicts on one worker, and the CPU time of both."""

    checks: list[InferenceCheck] = field(default_factory=list)
    generation_s: float = 0.0
    replay_s: float = 0.0

    def summary(self) -> dict[str, float]:
        shares = [check.excess_ppm / 1e6 for check in self.checks]
        return {
            "completions": len(self.checks),
            "rejected": sum(not check.ok for check in self.checks),
            "share_of_limit_min": round(min(shares), 3),
            "share_of_limit_max": round(max(shares), 3),
            "replay_of_generation": round(self.replay_s / self.generation_s, 2),
        }


@asynccontextmanager
async def loaded(quantisation: str = "Q8_0", *, sequences: int = 8, gpu: str = "") -> AsyncIterator[LlamaModel]:
    options = LoadOptions(ModelPlacement(gpu=gpu), sequences=sequences)
    model = await LlamaInference().load(small_model(512, quantisation), 2**29, options)
    try:
        assert model.verifiable and bool(model.placement.gpu_layers) == bool(gpu)
        yield model
    finally:
        await model.free()


def essay_tasks(count: int, per_task: int, seed: int, tokens: int = TOKENS) -> list[InferTask]:
    """Return tasks with `count` prompts in all, which cycle through SETTINGS from position `seed`."""
    prompts = [f"Write a long essay about {TOPICS[n % len(TOPICS)]}, chapter {seed + n}." for n in range(count)]
    return [
        InferTask(
            prompts=tuple(prompts[first : first + per_task]), num_predict=tokens, seed=n, **SETTINGS[n % len(SETTINGS)]
        )
        for n, first in enumerate(range(0, count, per_task), seed)
    ]


async def discard(chunk: object) -> None:
    await trio.lowlevel.checkpoint()


def _models_cpu_s() -> float:
    return sum(sum(child.cpu_times()[:2]) for child in psutil.Process().children(recursive=True))


async def verify(worker: LlamaModel, juror: LlamaModel, tasks: list[InferTask]) -> dict[str, float]:
    """Let `worker` answer each task, and `juror` replay the completions one at a time."""
    verdicts = Verdicts()
    for task in tasks:
        started_s = _models_cpu_s()
        async with worker.session(task) as session:
            claims = await session.generate(discard)
        generated_s = _models_cpu_s()
        async with juror.session(task) as session:
            verdicts.checks += [await session.check(replace(claim, trace=b"")) for claim in claims]
        verdicts.generation_s += generated_s - started_s
        verdicts.replay_s += _models_cpu_s() - generated_s
    return verdicts.summary()


async def _across_back_ends(cpu: LlamaModel) -> dict[str, dict[str, float]]:
    """Verify in both directions between the CPU and Vulkan. Return nothing on a machine without lavapipe."""
    try:
        environment = vulkan_environment()
    except pytest.skip.Exception:
        return {}
    with patch.dict(os.environ, environment):
        async with loaded(sequences=2, gpu=ANY_GPU) as vulkan:
            return {
                "Vulkan, verified on the CPU": await verify(vulkan, cpu, essay_tasks(2, 2, 1, VULKAN_TOKENS)),
                "CPU, verified on Vulkan": await verify(cpu, vulkan, essay_tasks(2, 1, 0, VULKAN_TOKENS)),
            }


async def _measure(quick: bool) -> dict[str, Any]:
    async with loaded(sequences=1) as single, loaded() as batched, loaded("Q4_0") as cheap:
        honest = {} if quick else await _across_back_ends(single)
        honest["alone"] = await verify(single, batched, essay_tasks(1 if quick else 12, 1, 4))
        remaining = 2 if quick else 100 - sum(int(part["completions"]) for part in honest.values())
        honest["batched"] = await verify(batched, single, essay_tasks(remaining, 8, 3))
        cheats = await verify(cheap, single, essay_tasks(2, 1, 0) if quick else essay_tasks(24, 4, 0))
    return {
        "honest": sum(part["completions"] for part in honest.values()),
        "honest_rejected": sum(part["rejected"] for part in honest.values()),
        "cheats": cheats["completions"],
        "cheats_passed": cheats["completions"] - cheats["rejected"],
        "replay_of_generation": honest["alone"]["replay_of_generation"],
        "by_worker": honest | {"Q4_0 for Q8_0": cheats},
    }


def measure(quick: bool) -> dict[str, Any]:
    """Return the figures for 100 honest completions and 24 cheats, or with `quick` for five on the CPU."""
    return trio.run(_measure, quick)
