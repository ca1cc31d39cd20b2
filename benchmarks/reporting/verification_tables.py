"""The published figures of the cost and the tolerances of verification."""

from __future__ import annotations

from . import derived
from .formats import PERCENT, TIMES
from .markdown import Figure

ACTIVE_SHARES = "lowest share of active entries, at 1 and 10 times the rate"
CAUGHT_ON_SLICES = derived.count_of("found_sliced", "of")

VERIFICATION_SHARE = Figure("A LoRA of an 8B model", "fees", "lora-8b/verification_share", PERCENT, at_most=0.06)


def _passed(cheat: str, key: str, at_most: float | None = None) -> Figure:
    return Figure(f"Approved {cheat}", "margins", "", derive=derived.outcomes_in(key, "passed"), at_most=at_most)


TABLES = {
    "verification cost": [
        VERIFICATION_SHARE,
        Figure("A LoRA of a 1B model", "fees", "lora-1b/verification_share", PERCENT, at_most=0.06),
    ],
    "margin": [
        Figure(
            "Honest results that are not approved",
            "margins",
            "",
            derive=derived.outcomes_in("honest", "slashed", "grey", "not judged"),
            at_most=0,
        ),
        _passed("with work left out, at a loss above 0.001", "skipped_work", at_most=0),
        _passed("as float32 in int8 or fp8, at a loss above 0.01", "quantized_as_float32", at_most=0),
    ],
    "half precision": [
        Figure(
            "Honest steps that are rejected",
            "precision_unseen",
            "steps/honest by family",
            derive=derived.steps_with("slashed"),
            at_most=0,
        ),
        Figure(
            "Honest steps that are inconclusive",
            "precision_unseen",
            "steps/honest by family",
            derive=derived.steps_with("grey", "not judged"),
            at_most=0,
        ),
        Figure(
            "Steps that pass with work left out",
            "precision_unseen",
            "steps/cheats",
            derive=derived.passed_with_skipped_work,
            at_most=0,
        ),
        Figure(
            "Steps that pass in fp8", "precision_unseen", "steps/cheats/fp8", derive=derived.passed_steps, at_most=0
        ),
        Figure(
            "Steps that pass in int8", "precision_unseen", "steps/cheats/int8", derive=derived.passed_steps, at_most=0
        ),
        Figure(
            "Prediction batches that pass in int8",
            "precision_unseen",
            "batches/cheats/int8",
            derive=derived.passed_steps,
            at_most=0,
        ),
    ],
    "backdoor": [
        Figure(
            "Caught: 4 weights changed in one step",
            "slices",
            "backdoor/4 weights, in one step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught: 4 weights changed in every step",
            "slices",
            "backdoor/4 weights, in every step",
            derive=CAUGHT_ON_SLICES,
        ),
        Figure(
            "Caught: 256 weights changed in every step",
            "slices",
            "backdoor/256 weights, in every step",
            derive=CAUGHT_ON_SLICES,
        ),
    ],
}

OTHER_TARGETS = [
    Figure("Jurors' share of the price of an 8B LoRA job", "fees", "lora-8b/jurors_share", PERCENT, at_most=0.06),
    Figure("Whole cost of verifying a GPT-2 job", "fees", "gpt2/verification_share", PERCENT, at_most=0.06),
    Figure("Whole cost of verifying a ResNet-50 job", "fees", "resnet50/verification_share", PERCENT, at_most=0.06),
    Figure("A juror's download with AdamW", "slices", "download/adamw", "{:.2f} states", at_most=3),
    Figure("A juror's download with SGD", "slices", "download/sgd", "{:.2f} states", at_most=3),
    Figure(
        "Solana fees of a job with one instalment", "program", "whole_job_lamports", "{:,} lamports", at_most=50_000
    ),
    Figure(
        "Largest honest error in float32, as a share of its limit",
        "margins",
        "",
        derive=derived.largest("honest_of_limit"),
        at_most=0.2,
    ),
    Figure(
        "Largest honest error in bf16, as a share of its limit",
        "margins",
        "",
        derive=derived.largest("honest_of_limit_bf16"),
        at_most=0.5,
    ),
    Figure(
        "Honest steps that do not pass",
        "step_limits_unseen",
        "honest",
        derive=derived.steps_with("slashed", "grey", "not judged"),
        at_most=0,
    ),
    Figure(
        "Steps that pass with work left out, or in fp8 or int8",
        "step_limits_unseen",
        "cheats",
        derive=derived.steps_with("passed"),
        at_most=0,
    ),
    Figure(
        "Largest error of an honest step, against its limit",
        "step_limits_unseen",
        "honest",
        TIMES,
        derive=derived.largest("largest share of the limit"),
        at_most=1,
    ),
    Figure(
        "Smallest error of a cheated step, against its limit",
        "step_limits_unseen",
        "cheats",
        TIMES,
        derive=derived.smallest("least share of the limit"),
        at_least=1,
    ),
    Figure(
        "Largest error of an honest optimizer update",
        "step_limits_unseen",
        "largest error of an update, in roundings",
        "{:.1f} roundings",
        at_most=8,
    ),
    Figure(
        "Fewest active gradient entries, as a share of the first step's",
        "step_limits_unseen",
        ACTIVE_SHARES,
        PERCENT,
        derive=derived.lowest_active_share,
        at_least=0.125,
    ),
    Figure(
        "Fewest active gradient entries in the calibration jobs",
        "step_limits_calibration",
        ACTIVE_SHARES,
        PERCENT,
        derive=derived.lowest_active_share,
        at_least=0.125,
    ),
    Figure(
        "Share of a ResNet-50's gradient that rounding decides, with the worker's activation masks",
        "edges",
        "ResNet-50/settled",
        "{:.2%}",
        at_most=0.05,
    ),
]
