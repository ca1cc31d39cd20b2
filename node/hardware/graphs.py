"""Whether this GPU replays CUDA graphs, and with the bits of eager launches."""

from __future__ import annotations

import torch

from ...executor.steps.computation import Computation
from ...executor.steps.cuda_graphs import OTHER_BITS, STEPS_MIN
from ...executor.steps.order import check_order
from ...protocol.tree import PartHashes
from ...protocol.units import Precision
from .models import MODELS, fixed_order


def compare_graphs(device: torch.device, precision: Precision) -> tuple[bool, str]:
    """Trains each fixed model both ways. It passes if some model is replayed and no replay changes a bit; the text
    says what became of each."""
    found = {}
    for name in MODELS:
        compute = Computation(check_order(*fixed_order(name, precision)), device)
        expected = _trained(compute)
        with compute.graphed(STEPS_MIN) as graphs:
            if graphs is None:
                return False, "graphs need cyxnode's own kernels"
            found[name] = OTHER_BITS if _trained(compute) != expected else graphs.fallback_reason
    passed = "" in found.values() and OTHER_BITS not in found.values()
    return passed, "; ".join(f"{name}: {reason or 'the same bits'}" for name, reason in found.items())


def _trained(compute: Computation) -> PartHashes:
    state = compute.new_first()
    for step in range(min(STEPS_MIN, compute.order.steps)):
        state = compute.update(state, compute.attempt(state, step).tensors, step, inplace=True)
    return compute.layout.hashes(state)
