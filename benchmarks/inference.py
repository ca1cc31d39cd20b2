"""Measures the cost of verifying and of streaming generated text, and which cheats the verification catches.

It covers the torch backend. `serving.py --only jury` measures the replay of GGUF models.

Sampling: the CPU time of one draw from 151,936 logits, which llama.cpp's server waits for at each token.

Verification: the CPU time of generating 128 tokens after a prompt of 32 is compared with that of one prefill check.

Streaming: the same generation runs in a worker process. The worker's CPU time limits the tokens per second, while the
node receives on another core. The time to the first token is measured too.

Catch rates: cheaters' greedy and sampled completions are judged for two models. One is trained on examples/tiny_lm.txt,
and the other is untrained, with sharpened weights. 'tokens only' replaces the logits of the worker's trace, as if the
cheater had computed the true ones afterwards.

    .venv/bin/python benchmarks/inference.py [--json] [--trials N] [--repetitions N] [--sandbox auto|bubblewrap|none]
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from reporting.store import store_result

sys.path.append(str(Path(__file__).parents[1] / "tests"))

import numpy as np
import psutil
import torch
import trio

from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.data.tokens import END
from cyxnode.executor.device.determinism import ENVIRONMENT, pin_torch
from cyxnode.executor.sandbox.runner import open_runner
from cyxnode.executor.steps.layout import array_of
from cyxnode.extensions.serving.text import generation
from cyxnode.extensions.serving.text.decoder import LOGITS
from cyxnode.extensions.serving.text.draw import Draw
from cyxnode.prepare.capture.use import capture_model
from cyxnode.protocol.inference import Generated, InferTask, TokensGenerated
from cyxnode.protocol.language_model import ModelFiles
from support.models.inference_models import TEXT, Talker, decode_tokens, files, random_model, trained_model

T = TypeVar("T")
CPU = torch.device("cpu")
TOKENS = 128
PROMPT_TOKENS = 32
CHEAPER_MIN = 12.0
FIRST_TOKEN_MAX_MS = 20.0
OVERHEAD_MAX = 1.02
UNTRAINED = {"context": 160, "width": 64, "blocks": 4}
MODES = {"greedy": 0, "sampled": 800_000}


def run(steps: Generator[object, None, T]) -> T:
    """Exhaust a generator, and return its return value."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            outcome: T = stop.value
            return outcome


def checking_cost(model: ModelFiles, repetitions: int) -> dict[str, object]:
    """Return the least CPU time of generating and of verifying, and their ratio, for each sampling mode."""
    figures: dict[str, object] = {}
    for mode, temperature in MODES.items():
        generator = generation.TorchGenerator(model, speed_task(temperature), CPU)
        generation_times = []
        check_times = []
        for _ in range(repetitions):
            start_cpu_s = time.process_time()
            claim = run(generation.generate(generator))[0]
            generation_times.append(time.process_time() - start_cpu_s)
            for _ in range(3):
                start_cpu_s = time.process_time()
                verdict = run(generation.check(generator, claim))
                check_times.append(time.process_time() - start_cpu_s)
            assert verdict.ok, verdict.reason
        figures[mode] = {
            "tokens": claim.generated_tokens,
            "generate_cpu_s": round(min(generation_times), 4),
            "check_cpu_s": round(min(check_times), 4),
            "times_cheaper": round(min(generation_times) / min(check_times), 1),
        }
    return figures


def sampling_cost() -> dict[str, float]:
    """Return the CPU milliseconds per token of each sampling mode, with a vocabulary of Qwen's size."""
    candidates = np.random.default_rng(0).normal(0, 3, (151_936, 3)).astype(np.float32)  # laid out as in llama.cpp
    figures = {}
    for mode, temperature in MODES.items():
        draw = Draw(speed_task(temperature), 0, lambda token: b"")
        start_cpu_s = time.process_time()
        for _ in range(TOKENS):
            draw.accept(draw.pick(candidates[:, 1].copy()))
        figures[mode] = round(1000 * (time.process_time() - start_cpu_s) / TOKENS, 3)
    return figures


def speed_task(temperature: int) -> InferTask:
    """Return a task that generates TOKENS tokens after a prompt of PROMPT_TOKENS."""
    prompt = "A harbour at night is a market w"
    assert len(prompt) == PROMPT_TOKENS
    return InferTask(prompts=(prompt,), temperature_micro=temperature, num_predict=TOKENS, seed=1)


def cpu_seconds(pid: int) -> float:
    """Return another process's CPU time so far, read from the clock that Linux derives from its pid."""
    return time.clock_gettime((~pid << 3) | 2)


async def streaming_cost(model: ModelFiles, repetitions: int, sandbox: str) -> dict[str, object]:
    """Compare generation in a worker process with a direct loop. The two alternate, and both are warmed up."""
    task = speed_task(MODES["sampled"])
    generator = generation.TorchGenerator(model, task, CPU)
    direct_cpu = []
    direct_first = []
    streamed_cpu = []
    streamed_first = []
    node_cpu = []
    events = 0
    async with (
        open_runner(sandbox=sandbox, device="cpu", warm=0) as runner,  # type: ignore[arg-type]
        runner.inference_session(model, task) as session,
    ):
        await session.check(run(generation.generate(generator))[0])
        children = psutil.Process().children(recursive=True)

        def worker_cpu_seconds() -> float:
            return sum(cpu_seconds(process.pid) for process in children)

        async def on_tokens(_: TokensGenerated) -> None:
            nonlocal first_token_s, events
            first_token_s = first_token_s or time.monotonic()
            events = events + 1

        for _ in range(repetitions):
            start_cpu_s = time.process_time()
            start_s = time.monotonic()
            steps = generation.generate(generator)
            next(steps)
            direct_first.append(time.monotonic() - start_s)
            run(steps)
            direct_cpu.append(time.process_time() - start_cpu_s)
            first_token_s = 0.0
            start_cpu_s = worker_cpu_seconds()
            node_start_cpu_s = time.process_time()
            start_s = time.monotonic()
            await session.generate(on_tokens)
            streamed_cpu.append(worker_cpu_seconds() - start_cpu_s)
            node_cpu.append(time.process_time() - node_start_cpu_s)
            streamed_first.append(first_token_s - start_s)
    return {
        "worker_cpu_ratio": round(min(streamed_cpu) / min(direct_cpu), 4),
        "node_cpu_share": round(min(node_cpu) / min(direct_cpu), 4),
        "events_per_answer": events / repetitions,
        "cpu_s_direct": [round(value, 4) for value in direct_cpu],
        "cpu_s_worker": [round(value, 4) for value in streamed_cpu],
        "first_token_added_ms": round(1000 * (min(streamed_first) - min(direct_first)), 2),
        "first_token_ms_direct": [round(1000 * value, 2) for value in direct_first],
        "first_token_ms_streamed": [round(1000 * value, 2) for value in streamed_first],
    }


def changed_weights(model: ModelFiles, change: Callable[[np.ndarray[Any, Any]], np.ndarray[Any, Any]]) -> ModelFiles:
    """Return the model with `change` applied to each float32 tensor."""
    arrays = {
        name: change(array).astype(np.float32) if array.dtype == np.float32 else array
        for name, array in read_tensors(model.weights).items()
    }
    return files(model.program, write_tensors(arrays))


def as_bfloat16(array: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Round an array to bfloat16."""
    return torch.from_numpy(array.copy()).to(torch.bfloat16).to(torch.float32).numpy()


def as_int8(array: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Quantize a matrix to 8 bits with one scale per row. Other arrays stay unchanged."""
    if array.ndim != 2:
        return array
    scale = np.abs(array).max(axis=1, keepdims=True) / 127 + 1e-12
    return np.round(array / scale) * scale


def without_last_block(model: ModelFiles) -> ModelFiles:
    """Return the untrained model without its last transformer block."""
    smaller = Talker(UNTRAINED["context"], UNTRAINED["width"], UNTRAINED["blocks"] - 1, heads=4)
    arrays = {name: torch.from_numpy(array.copy()) for name, array in read_tensors(model.weights).items()}
    smaller.load_state_dict({name: arrays[name] for name in smaller.state_dict()})
    captured = capture_model(smaller, torch.zeros(1, UNTRAINED["context"], dtype=torch.int64), LOGITS)
    return files(
        captured.document, write_tensors({name: array_of(tensor) for name, tensor in captured.tensors.items()})
    )


def with_tokens(claim: Generated, tokens: tuple[int, ...], **changes: Any) -> Generated:
    """Return a self-consistent claim with other tokens. The honest trace is cut or repeated to fit them."""
    trace = (claim.trace * (1 + len(tokens) // len(claim.tokens)))[: 4 * len(tokens)]
    fields = {"tokens": tokens, "text": decode_tokens(tokens), "generated_tokens": len(tokens), "trace": trace}
    return replace(claim, **(fields | changes))


def forgeries(
    claim: Generated, other: Generated, generator: generation.TorchGenerator
) -> Iterator[tuple[str, Generated]]:
    """Yield named forgeries of an honest completion, which must have at least four tokens."""
    position = len(claim.tokens) // 2
    tokens = claim.tokens
    (all_logits,) = generator.engine.choices(generator.prompts[0], tokens[: position + 1])
    logits = all_logits[-1].copy()
    logits[tokens[position]] = -np.inf
    yield (
        "one token forged (the next likely one)",
        with_tokens(claim, (*tokens[:position], int(logits.argmax()), *tokens[position + 1 :])),
    )
    yield "truncated", with_tokens(claim, tokens[:position])
    yield "truncated, end token added", with_tokens(claim, (*tokens[:position], END), stop_reason="end")
    yield "invented (answer to another prompt)", with_tokens(claim, other.tokens, stop_reason=other.stop_reason)
    yield "overstated count", replace(claim, generated_tokens=2 * len(tokens))
    yield "overstated, padded with spaces", with_tokens(claim, (*tokens, *[32] * len(tokens)))


def catch_rates(model: ModelFiles, trials: int) -> dict[str, object]:
    """Return the percentage of rejected claims of each kind, and how far their tokens and logits deviate."""
    cheap_models = {
        "bf16 weights": changed_weights(model, as_bfloat16),
        "int8 weights": changed_weights(model, as_int8),
    }
    if model is random_model(**UNTRAINED):
        cheap_models["smaller model (last block removed)"] = without_last_block(model)
    rejections: Counter[str] = Counter()
    attempts: Counter[str] = Counter()
    exact: dict[str, list[int]] = {name: [] for name in ("honest", *cheap_models)}
    trace_distances: dict[str, float] = dict.fromkeys(exact, 0.0)
    other_text: dict[str, int] = dict.fromkeys(cheap_models, 0)
    text = TEXT.read_text()

    def judge(kind: str, generator: generation.TorchGenerator, claim: Generated) -> None:
        verdict = run(generation.check(generator, claim))
        attempts[kind] += 1
        rejections[kind] += not verdict.ok
        if kind in exact:
            exact[kind].append(verdict.exact_ppm)
            distance = np.frombuffer(claim.trace, "<f4") - np.frombuffer(verdict.trace, "<f4")
            trace_distances[kind] = max(trace_distances[kind], float(np.abs(distance).max()))
        if kind in cheap_models:
            passed = run(generation.check(generator, replace(claim, trace=verdict.trace))).ok
            attempts[f"{kind}, tokens only"] += 1
            rejections[f"{kind}, tokens only"] += not passed
            other_text[kind] += passed and verdict.exact_ppm < 1_000_000

    for mode in MODES.values():
        for trial in range(trials):
            first = 37 * trial % (len(text) - 40)
            prompts = (text[first : first + 16], text[first + 20 : first + 36])
            task = InferTask(prompts=prompts, temperature_micro=mode, num_predict=TOKENS, seed=trial)
            generator = generation.TorchGenerator(model, task, CPU)
            claim, other = run(generation.generate(generator))
            judge("honest", generator, claim)
            if len(claim.tokens) >= 4:
                for kind, forgery in forgeries(claim, other, generator):
                    judge(kind, generator, forgery)
            for kind, cheap_model in cheap_models.items():
                judge(kind, generator, run(generation.generate(generation.TorchGenerator(cheap_model, task, CPU)))[0])
    return {
        "refused_percent": {kind: round(100 * rejections[kind] / attempts[kind], 1) for kind in attempts},
        "passed_tokens_only_with_another_text": other_text,
        "claims": dict(attempts),
        "exact_tokens_percent": {kind: round(sum(parts) / len(parts) / 10_000, 2) for kind, parts in exact.items()},
        "largest_trace_distance": {kind: float(f"{distance:.2g}") for kind, distance in trace_distances.items()},
    }


def misses(figures: dict[str, Any]) -> list[str]:
    """Describe each target that was missed."""
    messages = [
        f"checking {mode} is {part['times_cheaper']} times cheaper"
        for mode, part in figures["checking"].items()
        if part["times_cheaper"] < CHEAPER_MIN
    ]
    if figures["streaming"]["worker_cpu_ratio"] > OVERHEAD_MAX:
        messages.append(f"streaming costs {figures['streaming']['worker_cpu_ratio']} times the bare loop")
    if figures["streaming"]["first_token_added_ms"] > FIRST_TOKEN_MAX_MS:
        messages.append(f"the first token comes {figures['streaming']['first_token_added_ms']} ms later")
    for name, part in figures["catching"].items():
        for kind, percent in part["refused_percent"].items():
            if not kind.endswith("tokens only") and percent != (0 if kind == "honest" else 100):
                messages.append(f"{name}: {percent} % of '{kind}' refused")
    return messages


async def measure(trials: int, repetitions: int, sandbox: str) -> dict[str, object]:
    """Run all measurements, and return their figures."""
    pin_torch()
    large = random_model(context=256, width=256, blocks=6)
    checking = checking_cost(large, repetitions)
    streaming = await streaming_cost(large, 4 * repetitions, sandbox)
    models = {"trained on examples/tiny_lm.txt": trained_model(), "untrained": random_model(**UNTRAINED)}
    return {
        "parameters": sum(array.size for array in read_tensors(large.weights).values()),
        "sampling_ms_per_token": sampling_cost(),
        "checking": checking,
        "streaming": streaming,
        "catching": {name: catch_rates(model, trials) for name, model in models.items()},
        "trials_per_mode": trials,
        "load_average_1min": os.getloadavg()[0],
    }


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--trials", type=int, default=20, help="prompts per model and mode")
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--sandbox", choices=["auto", "bubblewrap", "none"], default="auto")
    options = parser.parse_args()
    if not ENVIRONMENT.items() <= os.environ.items():  # Libraries read these variables only at start-up.
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **ENVIRONMENT})
    figures = trio.run(measure, options.trials, options.repetitions, options.sandbox)
    figures["misses"] = misses(figures)
    store_result("inference", figures)
    print(json.dumps(figures, indent=2, ensure_ascii=False) if options.json else format_figures(figures))
    return int(bool(figures["misses"]))


def format_figures(figures: dict[str, Any], indent: str = "") -> str:
    """Format nested figures as indented lines."""
    lines = []
    for name, value in figures.items():
        nested = isinstance(value, dict)
        lines.append(f"{indent}{name}" + ("" if nested else f": {value}"))
        if nested:
            lines.append(format_figures(value, indent + "  "))
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
