"""The verdict on two runs: rounding passes, and nothing else hides."""

import math

import numpy as np
import pytest

from cyxnode.client.audit.comparison import RunOutput, compare_runs

START = {"large": np.zeros(1_100_000, np.float32), "small": np.zeros(1, np.float32), "idle": np.zeros(2, np.float32)}
BUFFERS = {"count": np.array(10**6), "mask": np.float32([-math.inf, 1])}
WEIGHTS = START | BUFFERS | {"large": START["large"] + 1, "small": START["small"] + 1}


def run(losses=(3.0, 2.0, 1.0), validation=1.5, checkpoint=WEIGHTS, **tensors):
    curves = {"loss": list(enumerate(losses, 1)), "validation_loss": [(3, validation)]}
    return RunOutput({2: checkpoint, 3: WEIGHTS | tensors}, curves)


def compare(original, precision="float32"):
    return compare_runs(START, original, run(), precision)


def test_equal_weights_are_identical_even_if_a_report_has_rounded_or_skipped_a_loss():
    comparison = compare(run(losses=(3.0000004, 2.0)))
    assert (comparison.verdict, comparison.losses_compared) == ("identical", 2)


@pytest.mark.parametrize(
    ("share", "precision", "verdict"),
    [
        (5e-5, "float32", "equal within rounding"),
        (0.003, "float32", "different"),
        (0.04, "bf16", "equal within rounding"),
        (0.2, "bf16", "different"),
    ],
)
def test_the_distance_is_a_share_of_the_update(share, precision, verdict):
    comparison = compare(run(large=WEIGHTS["large"] + share), precision)
    assert (comparison.verdict, comparison.weights.distance) == (verdict, pytest.approx(share, rel=0.01))


def test_noise_in_a_tensor_without_a_gradient_is_rounding():
    assert compare(run(idle=np.float32([1e-4, 0]))).verdict == "equal within rounding"


@pytest.mark.parametrize(
    ("name", "tensor"),
    [
        ("small", np.float32([1.05])),
        ("small", np.float32([math.nan])),
        ("small", np.float32([math.inf])),
        ("small", np.float32([[1]])),
        ("large", np.append(WEIGHTS["large"][1:], np.float32(3e38))),
        ("count", np.array(10**6 + 1)),
        ("mask", np.float32([-math.inf, 2])),
        ("extra", np.float32([1])),
    ],
)
def test_one_false_tensor_is_named_and_found_in_either_run(name, tensor):
    comparison = compare(run(**{name: tensor}))
    assert (comparison.verdict, comparison.weights.tensor) == ("different", name)
    assert compare_runs(START, run(), run(**{name: tensor}), "float32").verdict == "different"


def test_a_false_checkpoint_is_found_beside_a_true_result():
    comparison = compare(run(checkpoint=WEIGHTS | START))
    assert (comparison.verdict, comparison.weights.step) == ("different", 2)


def test_a_rerun_that_fails_earlier_is_different():
    assert compare_runs(START, run(), RunOutput({2: WEIGHTS}, {}), "float32").verdict == "different"


@pytest.mark.parametrize(
    ("original", "point"),
    [
        (run(losses=(3.0001, 1.98, 0.5)), ("loss", 2)),
        (run(losses=(3.0, math.nan, 1.0)), ("loss", 2)),
        (run(validation=1.4), ("validation_loss", 3)),
    ],
)
def test_the_first_false_loss_is_named(original, point):
    comparison = compare(original)
    loss = comparison.first_different_loss
    assert (comparison.verdict, (loss.curve, loss.step)) == ("different", point)
