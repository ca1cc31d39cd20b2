"""Finds the layers of the sandbox that keep a job from running on the GPU, by starting workers without them."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager

from ...executor.device.determinism import DeviceChoice
from ...executor.local_slots import SlotPlan
from ...executor.sandbox.runner import ProcessRunner, open_runner
from ...executor.sandbox.sandbox_layers import LAYER_RISKS, SandboxLayer
from ...executor.steps.cuda_graphs import STEPS_MIN
from ...protocol.errors import CyxError
from ...protocol.ports.compute import Order
from .checks import steps_in

_BUBBLEWRAP = "bubblewrap"
_BUBBLEWRAP_RISK = "jobs share the machine's processes and network with you, and only the other layers confine them"


def plan_without(layers: Sequence[str]) -> SlotPlan:
    """Return the GPU slots of a node that is started with the options of `advice_for`."""
    return SlotPlan(
        "cuda", sandbox="none" if _BUBBLEWRAP in layers else "auto", disable_gpu_sandbox=_inner_layers(layers)
    )


def open_runner_without(layers: Sequence[str], device: DeviceChoice) -> AbstractAsyncContextManager[ProcessRunner]:
    """Open a runner whose sandbox lacks these layers."""
    plan = plan_without(layers)
    return open_runner(device=device, sandbox=plan.sandbox, disabled_layers=plan.disable_gpu_sandbox, warm=0)


async def blocking_layers(order: Order) -> list[str] | None:
    """Return the layers that must be off for the order to run on the GPU, or None if it fails without any sandbox.

    All layers are disabled and then re-enabled one by one, which also works if several of them break CUDA.
    """
    disabled: list[str] = [_BUBBLEWRAP, *LAYER_RISKS]
    if not await _runs_without(disabled, order):
        return None
    for layer in tuple(disabled):
        remaining = [other for other in disabled if other != layer]
        if await _runs_without(remaining, order):
            disabled = remaining
    return disabled


def options_without(layers: Sequence[str]) -> list[str]:
    """Return the arguments of `cyxnode up` that turn these layers off."""
    options = [argument for layer in _inner_layers(layers) for argument in ("--disable-gpu-sandbox", layer)]
    return [*options, "--sandbox", "none"] if _BUBBLEWRAP in layers else options


def advice_for(layers: Sequence[str] | None) -> str:
    """Explain a result of `blocking_layers`, with the options that turn those layers off and what that risks."""
    if layers is None:
        return "It also fails without any sandbox, so the sandbox is not the cause."
    if not layers:
        return "Its first steps then ran in the whole sandbox, so no layer was found at fault."
    options = " ".join(options_without(layers))
    risks = [LAYER_RISKS[layer] for layer in _inner_layers(layers)]
    if _BUBBLEWRAP in layers:
        risks.append(_BUBBLEWRAP_RISK)
    return (
        f"CUDA is stopped by {' and '.join(layers)}. A node works with `cyxnode up {options}`, "
        f"but then {'; '.join(risks)}."
    )


def _inner_layers(layers: Sequence[str]) -> tuple[SandboxLayer, ...]:
    return tuple(layer for layer in LAYER_RISKS if layer in layers)


async def _runs_without(layers: Sequence[str], order: Order) -> bool:
    steps = min(STEPS_MIN, steps_in(order))
    try:
        async with open_runner_without(layers, "cuda") as runner, runner.work(order) as session:
            return (await session.repeat(steps)).units == steps
    except CyxError:
        return False
