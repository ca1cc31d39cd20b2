"""Derives the size of a run from the capture of one that differs only in its learning rate or its epochs.

The result is good for an estimate. It must never be ordered, because its schedule and its batches are the old ones.

Another learning rate or number of epochs is quoted from the last capture, so the real job may have slightly more or
fewer steps.
"""

from __future__ import annotations

from dataclasses import replace

from msgspec import structs

from ....prepare.spec import JobSpec
from ....protocol.limits.compute import STEPS_MAX
from ....protocol.order import TrainOrder
from ...capture.messages import CapturedRun

_SCALED_SETTINGS = ("learning_rate", "epochs")


def scaled_run(run: CapturedRun, captured_spec: JobSpec, spec: JobSpec) -> CapturedRun | None:
    """Return about what a capture of `spec` would give, or None if only a new capture can tell."""
    removals = dict.fromkeys(_SCALED_SETTINGS)
    if run.rounds or captured_spec.given() | removals != spec.given() | removals:
        return None
    request = run.request
    order = request.order
    assert isinstance(order, TrainOrder)
    if spec.value("epochs") != captured_spec.value("epochs"):
        if spec.max_steps:
            return None
        ratio = spec.value("epochs") / captured_spec.value("epochs")
        steps = round(order.steps * ratio)
        if not order.warmup < steps <= STEPS_MAX:
            return None
        try:
            order = structs.replace(order, epochs=spec.value("epochs"), steps=steps)
        except ValueError:  # It would have too many evaluations or checkpoints.
            return None
        request = replace(request, order=order).with_size(work_mflop=round(request.size.work_mflop * ratio))
    resolved = {name: value for name, value in run.settings.spec.items() if name not in _SCALED_SETTINGS}
    return replace(run, request=request, settings=structs.replace(run.settings, spec=resolved))
