"""What checking generated text costs beside generating it, what streaming through a worker adds, and who is caught.

Cost: CPU time of 128 tokens after a prompt of 32, and of one prefill check of them, in this process. Streaming: the
same generation in a worker process, from the command to the last event: CPU time of the worker, which decides about
tokens per second, and that of the node, which receives on another core; and the time to the first token. Catch rates:
answers of cheaters, judged by the verification rule, by a model that is trained here on examples/tiny_lm.txt and by an
untrained one with sharpened weights, each greedy and sampled. 'tokens only' leaves out the logits of the worker's
trace, as if the cheater had computed the true ones afterwards.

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
from cyxnode.executor.data.tokens import END, decode_tokens
from cyxnode.executor.device.determinism import ENVIRONMENT, pin_torch
from cyxnode.executor.steps.layout import array_of
from cyxnode.executor.text import generation
from cyxnode.executor.text.decoder import LOGITS
from cyxnode.executor.text.model import ModelFiles
from cyxnode.executor.worker.runner import open_runner
from cyxnode.frontend.capture.use import capture_model
from cyxnode.protocol.inference import Generated, InferTask, TokensGenerated
from inference_models import TEXT, Talker, files, random_model, trained_model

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
    """Drive a generator to its outcome."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            outcome: T = stop.value
            return outcome


# what it costs


def checking_cost(model: ModelFiles, repetitions: int) -> dict[str, object]:
    """CPU seconds of generating and of checking, minima, and their ratio, per mode."""
    figures: dict[str, object] = {}
    for mode, temperature in MODES.items():
        writer = generation.TorchGenerator(model, speed_task(temperature), CPU)
        made = []
        checked = []
        for _ in range(repetitions):
            started = time.process_time()
            claim = run(generation.generate(writer))[0]
            made.append(time.process_time() - started)
            for _ in range(3):
                started = time.process_time()
                verdict = run(generation.check(writer, claim))
                checked.append(time.process_time() - started)
            assert verdict.ok, verdict.reason
        figures[mode] = {
            "tokens": claim.generated_tokens,
            "generate_cpu_s": round(min(made), 4),
            "check_cpu_s": round(min(checked), 4),
            "times_cheaper": round(min(made) / min(checked), 1),
        }
    return figures


def speed_task(temperature: int) -> InferTask:
    """A prompt of PROMPT_TOKENS that is continued by TOKENS."""
    prompt = "A harbour at night is a market w"
    assert len(prompt) == PROMPT_TOKENS
    return InferTask(prompts=(prompt,), temperature_micro=temperature, num_predict=TOKENS, seed=1)


def cpu_seconds(pid: int) -> float:
    """CPU time of a process so far (the kernel's clock id of another process)."""
    return time.clock_gettime((~pid << 3) | 2)


async def streaming_cost(model: ModelFiles, repetitions: int, sandbox: str) -> dict[str, object]:
    """A worker process beside the bare loop, interleaved. Both have the model loaded and the kernels warm."""
    task = speed_task(MODES["sampled"])
    writer = generation.TorchGenerator(model, task, CPU)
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
        await session.check(run(generation.generate(writer))[0])
        family = psutil.Process().children(recursive=True)

        def spent() -> float:
            return sum(cpu_seconds(process.pid) for process in family)

        async def emit(_: TokensGenerated) -> None:
            nonlocal first, events
            first = first or time.monotonic()
            events = events + 1

        for _ in range(repetitions):
            started = time.process_time()
            began = time.monotonic()
            steps = generation.generate(writer)
            next(steps)
            direct_first.append(time.monotonic() - began)
            run(steps)
            direct_cpu.append(time.process_time() - started)
            first, started, before, began = 0.0, spent(), time.process_time(), time.monotonic()
            await session.generate(emit)
            streamed_cpu.append(spent() - started)
            node_cpu.append(time.process_time() - before)
            streamed_first.append(first - began)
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


# who is caught


def changed_weights(model: ModelFiles, change: Callable[[np.ndarray[Any, Any]], np.ndarray[Any, Any]]) -> ModelFiles:
    """The same program with other weights."""
    arrays = {
        name: change(array).astype(np.float32) if array.dtype == np.float32 else array
        for name, array in read_tensors(model.weights).items()
    }
    return files(model.program, write_tensors(arrays))


def as_bfloat16(array: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Rounded to bfloat16."""
    return torch.from_numpy(array.copy()).to(torch.bfloat16).to(torch.float32).numpy()


def as_int8(array: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Matrices with 8 bits for each element and a scale for each row."""
    if array.ndim != 2:
        return array
    scale = np.abs(array).max(axis=1, keepdims=True) / 127 + 1e-12
    return np.round(array / scale) * scale


def without_last_block(model: ModelFiles) -> ModelFiles:
    """An untrained model less its last transformer block."""
    smaller = Talker(UNTRAINED["context"], UNTRAINED["width"], UNTRAINED["blocks"] - 1, heads=4)
    arrays = {name: torch.from_numpy(array.copy()) for name, array in read_tensors(model.weights).items()}
    smaller.load_state_dict({name: arrays[name] for name in smaller.state_dict()})
    captured = capture_model(smaller, torch.zeros(1, UNTRAINED["context"], dtype=torch.int64), LOGITS)
    return files(captured.document, write_tensors({name: array_of(one) for name, one in captured.tensors.items()}))


def retold(claim: Generated, tokens: tuple[int, ...], **changes: Any) -> Generated:
    """A claim with other tokens, consistent in itself. The trace is the honest one as far as it goes."""
    trace = (claim.trace * (1 + len(tokens) // len(claim.tokens)))[: 4 * len(tokens)]
    fields = {"tokens": tokens, "text": decode_tokens(tokens), "generated_tokens": len(tokens), "trace": trace}
    return replace(claim, **(fields | changes))


def lies(claim: Generated, other: Generated, writer: generation.TorchGenerator) -> Iterator[tuple[str, Generated]]:
    """What can be claimed instead of an honest answer of at least four tokens."""
    place = len(claim.tokens) // 2
    tokens = claim.tokens
    (passed,) = writer.engine.choices(writer.prompts[0], tokens[: place + 1])
    logits = passed[-1].copy()
    logits[tokens[place]] = -np.inf
    yield (
        "one token forged (the next likely one)",
        retold(claim, (*tokens[:place], int(logits.argmax()), *tokens[place + 1 :])),
    )
    yield "truncated", retold(claim, tokens[:place])
    yield "truncated, end token added", retold(claim, (*tokens[:place], END), stop_reason="end")
    yield "invented (answer to another prompt)", retold(claim, other.tokens, stop_reason=other.stop_reason)
    yield "overstated count", replace(claim, generated_tokens=2 * len(tokens))
    yield "overstated, padded with spaces", retold(claim, (*tokens, *[32] * len(tokens)))


def catch_rates(model: ModelFiles, trials: int) -> dict[str, object]:
    """Share of claims of each kind that the rule refuses, in percent, and the honest ones' figures."""
    cheap = {
        "bf16 weights": changed_weights(model, as_bfloat16),
        "int8 weights": changed_weights(model, as_int8),
    }
    if model is random_model(**UNTRAINED):
        cheap["smaller model (last block removed)"] = without_last_block(model)
    caught: Counter[str] = Counter()
    tried: Counter[str] = Counter()
    exact: dict[str, list[int]] = {name: [] for name in ("honest", *cheap)}
    trace_apart: dict[str, float] = dict.fromkeys(exact, 0.0)
    other_text: dict[str, int] = dict.fromkeys(cheap, 0)
    text = TEXT.read_text()

    def judge(kind: str, writer: generation.TorchGenerator, claim: Generated) -> None:
        verdict = run(generation.check(writer, claim))
        tried[kind] += 1
        caught[kind] += not verdict.ok
        if kind in exact:
            exact[kind].append(verdict.exact_ppm)
            apart = np.frombuffer(claim.trace, "<f4") - np.frombuffer(verdict.trace, "<f4")
            trace_apart[kind] = max(trace_apart[kind], float(np.abs(apart).max()))
        if kind in cheap:
            passed = run(generation.check(writer, replace(claim, trace=verdict.trace))).ok
            tried[f"{kind}, tokens only"] += 1
            caught[f"{kind}, tokens only"] += not passed
            other_text[kind] += passed and verdict.exact_ppm < 1_000_000

    for mode in MODES.values():
        for trial in range(trials):
            first = 37 * trial % (len(text) - 40)
            prompts = (text[first : first + 16], text[first + 20 : first + 36])
            task = InferTask(prompts=prompts, temperature_micro=mode, num_predict=TOKENS, seed=trial)
            writer = generation.TorchGenerator(model, task, CPU)
            claim, other = run(generation.generate(writer))
            judge("honest", writer, claim)
            if len(claim.tokens) >= 4:
                for kind, lie in lies(claim, other, writer):
                    judge(kind, writer, lie)
            for kind, cheaper in cheap.items():
                judge(kind, writer, run(generation.generate(generation.TorchGenerator(cheaper, task, CPU)))[0])
    return {
        "refused_percent": {kind: round(100 * caught[kind] / tried[kind], 1) for kind in tried},
        "passed_tokens_only_with_another_text": other_text,
        "claims": dict(tried),
        "exact_tokens_percent": {kind: round(sum(parts) / len(parts) / 10_000, 2) for kind, parts in exact.items()},
        "largest_trace_distance": {kind: float(f"{apart:.2g}") for kind, apart in trace_apart.items()},
    }


def misses(figures: dict[str, Any]) -> list[str]:
    """Targets that were not met."""
    found = [
        f"checking {mode} is {part['times_cheaper']} times cheaper"
        for mode, part in figures["checking"].items()
        if part["times_cheaper"] < CHEAPER_MIN
    ]
    if figures["streaming"]["worker_cpu_ratio"] > OVERHEAD_MAX:
        found.append(f"streaming costs {figures['streaming']['worker_cpu_ratio']} times the bare loop")
    if figures["streaming"]["first_token_added_ms"] > FIRST_TOKEN_MAX_MS:
        found.append(f"the first token comes {figures['streaming']['first_token_added_ms']} ms later")
    for name, part in figures["catching"].items():
        for kind, percent in part["refused_percent"].items():
            if not kind.endswith("tokens only") and percent != (0 if kind == "honest" else 100):
                found.append(f"{name}: {percent} % of '{kind}' refused")
    return found


async def measure(trials: int, repetitions: int, sandbox: str) -> dict[str, object]:
    """All figures."""
    pin_torch()
    large = random_model(context=256, width=256, blocks=6)
    checking = checking_cost(large, repetitions)
    streaming = await streaming_cost(large, 4 * repetitions, sandbox)
    models = {"trained on examples/tiny_lm.txt": trained_model(), "untrained": random_model(**UNTRAINED)}
    return {
        "parameters": sum(array.size for array in read_tensors(large.weights).values()),
        "checking": checking,
        "streaming": streaming,
        "catching": {name: catch_rates(model, trials) for name, model in models.items()},
        "trials_per_mode": trials,
        "load_average_1min": os.getloadavg()[0],
    }


def main() -> int:
    """Print the figures; exit code 1 when a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--trials", type=int, default=20, help="prompts per model and mode")
    parser.add_argument("--repetitions", type=int, default=3)
    parser.add_argument("--sandbox", choices=["auto", "bubblewrap", "none"], default="auto")
    options = parser.parse_args()
    if not ENVIRONMENT.items() <= os.environ.items():  # libraries read it when a process begins
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **ENVIRONMENT})
    figures = trio.run(measure, options.trials, options.repetitions, options.sandbox)
    figures["misses"] = misses(figures)
    store_result("inference", figures)
    print(json.dumps(figures, indent=2, ensure_ascii=False) if options.json else readable(figures))
    return int(bool(figures["misses"]))


def readable(figures: dict[str, Any], indent: str = "") -> str:
    """Indented lines."""
    lines = []
    for name, value in figures.items():
        nested = isinstance(value, dict)
        lines.append(f"{indent}{name}" + ("" if nested else f": {value}"))
        if nested:
            lines.append(readable(value, indent + "  "))
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
