"""Checks that CUDA graph replays on this GPU give bit for bit the same results as eager launches."""

from __future__ import annotations

import torch

from ...executor.steps.computation import Computation
from ...executor.steps.cuda_graphs import REPLAY_MISMATCH, STEPS_MIN
from ...executor.steps.order import check_order
from ...protocol.tree import PartHashes
from ...protocol.units import Precision
from .models import MODELS, fixed_order


def compare_graphs(device: torch.device, precision: Precision) -> tuple[bool, str]:
    """Train each built-in model eagerly and with CUDA graphs, and return (passed, details per model).

    The check passes if at least one model is replayed as a graph and no replay changes the result.
    """
    problems = {}
    has_mismatch = False
    for name in MODELS:
        compute = Computation(check_order(*fixed_order(name, precision)), device)
        expected = _train_and_hash(compute)
        with compute.graphed(STEPS_MIN) as graphs:
            if graphs is None:
                return False, "graphs need cyxnode's own kernels"
            is_different = _train_and_hash(compute) != expected
            has_mismatch |= is_different or graphs.has_mismatch
            problems[name] = REPLAY_MISMATCH if is_different else graphs.fallback_reason
    passed = "" in problems.values() and not has_mismatch
    return passed, "; ".join(f"{name}: {reason or 'the same bits'}" for name, reason in problems.items())


def _train_and_hash(compute: Computation) -> PartHashes:
    state = compute.new_first()
    for step in range(min(STEPS_MIN, compute.order.steps)):
        state = compute.update(state, compute.attempt(state, step).tensors, step, inplace=True)
    return compute.layout.hashes(state)
