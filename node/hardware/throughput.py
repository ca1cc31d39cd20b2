"""Measures a device's throughput, in the unit in which orders announce their work.

It times real steps of one reference order, optimizer and hashing included, and divides the order's own `work_mflop` by
that time.
"""

from __future__ import annotations

import math

import torch
from msgspec.structs import replace

from ...executor.steps.computation import Computation
from ...executor.steps.order import CheckedOrder, check_order, work_mflop
from ...executor.training.trial import first_leaf, time_unit
from ...prepare.capture.casting import with_casts
from ...protocol.units import Precision
from .driving import result_of
from .reference import CPU_SHAPE, GPU_SHAPE, ROUNDS, one_step_order, reference_document


def measure(device: torch.device, precision: Precision) -> int:
    """Return the device's MFLOP/s."""
    checked = reference_order(*(CPU_SHAPE if device.type == "cpu" else GPU_SHAPE), precision)
    compute = Computation(checked, device)
    step_s = min(result_of(time_unit(lambda: first_leaf(compute), device, math.inf)).device_s for _ in range(ROUNDS))
    return max(1, round(work_mflop(checked) / checked.order.units / max(step_s, 1e-6)))


def reference_order(rows: int, width: int, precision: Precision) -> CheckedOrder:
    """Return the reference order for batches of `rows` tokens and layers of this width."""
    document = reference_document(rows, width)
    if precision == "bf16":
        graph = with_casts(document.tensors, document.evaluation, [True] * len(document.evaluation.nodes))
        document = replace(document, evaluation=graph, training=graph)
    return check_order(*one_step_order(document, precision))
