"""Measures how much of a juror's limit honest workers use on real models, and which cheats pass.

Each model is trained in float32 and in bf16, from its first step until its loss is below 3e-7. At each power of ten of
the loss, a juror on AVX2 judges the step of a CPU with AVX-512, of emulated GPUs and of cheaters. Then it judges a
batch of the fitted model's predictions. The limits were fixed on the first three models, except for two that concern
fitted batches.

A juror stops measuring its rounding error as soon as a step passes, although each measurement widens the limit. Here it
goes on until an honest step takes 0.1 of the limit, or 0.35 in bf16, so a smaller share is only an upper bound.
It needs x86, a C++ compiler and the extras `data` and `finetune`, and downloads the models.

The models are SmolLM2-135M and DistilGPT2 with LoRA, a pretrained ResNet-18, DistilBERT and a small model with experts.
A share is that of the limit after the juror has measured its rounding error.

    .venv/bin/python benchmarks/margins.py [--json] [--only MODEL] [--precision float32|bf16] [--seed N]

A cheater that leaves out rows averages over the others. Without that rescaling, it passes where the missing rows add
little to the gradient.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

sys.path.append(str(Path(__file__).parents[1] / "tests"))  # for the emulated GPUs
import torch
from calibration.fitting import SKIPPED, UNSCALED, FittingJob
from calibration.jobs import CPU, batch_judge, load_predictions, outcome_of
from calibration.pretrained import TASKS
from calibration.workers import JUROR, MACHINES, QUANTIZED
from reporting.store import changed_options, store_result

from cyxnode.executor.device.determinism import pin_torch, supported_instructions
from cyxnode.executor.judging.finding import StepFinding
from cyxnode.executor.judging.port import State
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.protocol.units import Precision
from support.training.gpu_arithmetic.gpus import GPUS

SHARE_SOUGHT = {"float32": 0.1, "bf16": 0.35}
SKIPPED_LOSS_MIN = 1e-3
QUANTIZED_LOSS_MIN = 1e-2
GOALS = {
    "honest_not_approved": 0,
    "honest_of_limit": 0.2,
    "honest_of_limit_bf16": 0.5,
    "skipped_work_passed": 0,
    "quantized_passed_as_float32": 0,
}
RevealedStep = tuple[State, bytes | None]
"""A worker's gradient and, where a juror may ask for them, its activation masks."""


class Row(NamedTuple):
    """The juror's finding about one worker's step, or about its predictions if `loss` is None."""

    model: str
    precision: Precision
    loss: float | None
    worker: str
    is_honest: bool
    finding: StepFinding


def reveal_step(compute: Computation, state: State, step: int) -> RevealedStep:
    has_masks = compute.has_edges and compute.precision == "float32"
    return compute.gradient(state, step), compute.sides(state, step) if has_masks else None


def work(task: Path) -> None:
    """Replace the job in the task file by its steps, as computed with this process's instruction set."""
    order, blobs, states = torch.load(task, weights_only=False)
    compute = Computation(check_order(order, blobs), CPU)
    torch.save({step: reveal_step(compute, state, step) for step, state in states.items()}, task)


def steps_on_avx512(job: FittingJob) -> dict[int, RevealedStep]:
    """Compute the job's steps in another process, because libraries select their instruction set at start-up."""
    with tempfile.TemporaryDirectory() as folder:
        task = Path(folder, "task")
        torch.save(
            (job.order, {cid: bytes(blob) for cid, blob in job.blobs.items()}, job.states), task, pickle_protocol=5
        )
        environment = {**os.environ, **MACHINES["avx512"][0]}
        subprocess.run([sys.executable, __file__, "--work", str(task)], env=environment, check=True)
        steps: dict[int, RevealedStep] = torch.load(task)
        return steps


def judge_steps(model: str, job: FittingJob) -> Iterator[Row]:
    precision = job.compute.precision
    avx512_steps = steps_on_avx512(job) if "avx512" in supported_instructions() else {}
    for step, state in job.states.items():
        judge = job.step_judge(step)
        workers = {"AVX-512": avx512_steps[step]} if avx512_steps else {}
        for name, arithmetic in GPUS.items():
            with arithmetic():
                workers[name] = reveal_step(job.compute, state, step)
        for name, (gradient, masks) in workers.items():
            yield Row(model, precision, job.losses[step], name, True, judge(gradient, masks, SHARE_SOUGHT[precision]))
        for name, gradient in job.cheated_gradients(step) if job.losses[step] > SKIPPED_LOSS_MIN else ():
            yield Row(model, precision, job.losses[step], name, False, judge(gradient, None, 1))


def judge_predictions(model: str, job: FittingJob) -> Iterator[Row]:
    predictor = load_predictions(*job.predictions())
    judge = batch_judge(predictor, 0)
    for name, arithmetic in (GPUS | QUANTIZED).items():
        with arithmetic():
            outputs = predictor.outputs(0)
        finding = judge(outputs, enough=SHARE_SOUGHT[predictor.precision] if name in GPUS else 1)
        yield Row(model, predictor.precision, None, name, name in GPUS, finding)
    outputs = predictor.outputs(0)
    computed_rows = 3 * len(outputs) // 4
    cheats = {
        "a quarter of the rows left out": torch.cat([outputs[:computed_rows], outputs[: len(outputs) - computed_rows]]),
        "a layer left out": predictor.outputs(1),
    }
    for name, cheated_outputs in cheats.items():
        yield Row(model, predictor.precision, None, name, False, judge(cheated_outputs))


def judge_model(model: str, precision: Precision, seed: int) -> Iterator[Row]:
    job = FittingJob(TASKS[model], precision, seed)
    yield from judge_steps(model, job)
    yield from judge_predictions(model, job)


def tally(rows: Iterable[Row]) -> dict[str, int]:
    return dict(Counter(outcome_of(row.finding) for row in rows))


def summarize(rows: Sequence[Row]) -> dict[str, Any]:
    """Return the worst case of these steps and predictions for each goal, and how often each cheat passes."""

    def is_above(row: Row, loss_min: float) -> bool:
        return row.loss is None or row.loss > loss_min

    def largest_share(precision: Precision) -> float:
        return round(max((row.finding.excess for row in honest if row.precision == precision), default=0), 3)

    def outcomes(precision: Precision, worker: str) -> dict[str, int]:
        return tally(row for row in cheats if (row.precision, row.worker) == (precision, worker))

    honest = [row for row in rows if row.is_honest]
    cheats = [row for row in rows if not row.is_honest]
    cheats = [row for row in cheats if is_above(row, QUANTIZED_LOSS_MIN if row.worker in QUANTIZED else 0)]
    skipped = [row for row in cheats if row.worker in SKIPPED]
    quantized_as_float32 = [row for row in cheats if row.worker in QUANTIZED and row.precision == "float32"]
    return {
        "honest_not_approved": sum(not row.finding.is_approved for row in honest),
        "honest_of_limit": largest_share("float32"),
        "honest_of_limit_bf16": largest_share("bf16"),
        "skipped_work_passed": sum(row.finding.is_approved for row in skipped),
        "quantized_passed_as_float32": sum(row.finding.is_approved for row in quantized_as_float32),
        "lowest_loss": min(row.loss for row in rows if row.loss is not None),
        "honest": tally(honest),
        "skipped_work": tally(skipped),
        "quantized_as_float32": tally(quantized_as_float32),
        "int8_as_bf16": outcomes("bf16", "int8"),
        "fp8_as_bf16": outcomes("bf16", "fp8"),
        "unscaled_as_float32": outcomes("float32", UNSCALED),
        "unscaled_as_bf16": outcomes("bf16", UNSCALED),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--only", choices=list(TASKS))
    parser.add_argument("--precision", choices=("float32", "bf16"))
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--work", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    pin_torch()
    if options.work:
        work(options.work)
        return 0
    if any(os.environ.get(name) != value for name, value in JUROR.items()):  # Libraries read these at start-up.
        os.execve(sys.executable, [sys.executable, *sys.argv], {**os.environ, **JUROR})
    models = [options.only] if options.only else list(TASKS)
    rows = []
    for model in models:
        for precision in [options.precision] if options.precision else ["float32", "bf16"]:
            for row in judge_model(model, precision, options.seed):
                unit = "predictions" if row.loss is None else f"loss {row.loss:.1e}"
                outcome = f"{outcome_of(row.finding)} at {row.finding.excess:.3g} of the limit"
                print(f"{model}, {precision}, {unit}, {row.worker}: {outcome}", file=sys.stderr, flush=True)
                rows.append(row)
    by_model = {model: summarize([row for row in rows if row.model == model]) for model in models}
    store_result("margins", by_model, **changed_options(parser, options, "precision", "seed"))
    report = {**summarize(rows), "models": by_model, "cpu_s": round(time.process_time() + sum(os.times()[2:4]))}
    print(json.dumps(report, indent=1) if options.json else "\n".join(f"{key}: {report[key]}" for key in GOALS))
    return int(any(report[key] > goal for key, goal in GOALS.items()))


if __name__ == "__main__":
    sys.exit(main())
