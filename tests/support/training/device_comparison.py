"""Computes an order's steps on one device, and verifies them on another."""

import torch

from cyxnode.executor.steps.order import CheckedOrder
from cyxnode.node.hardware.comparison import compare
from cyxnode.node.hardware.models import STEPS


def judge_steps(
    order: CheckedOrder, worker: torch.device, juror: torch.device, count: int = STEPS
) -> tuple[float, str]:
    """Return the `excess` and the `problem` of a comparison."""
    comparison = compare("", order, worker, juror, count)
    return comparison.excess, comparison.problem
