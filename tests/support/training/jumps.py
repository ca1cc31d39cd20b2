"""Cheats that move training to a state with cheap steps. `done` is the completed fraction of the move."""

from __future__ import annotations

from collections.abc import Callable

import torch

from cyxnode.executor.judging.port import State
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import CheckedOrder
from support.training.judged_orders import Cheating
from support.training.training_orders import CPU


def zero(done: float, first: State, after: State) -> State:
    """All weights shrink towards nothing: then no gradient is left."""
    return {name: (1 - done) * (first[name] if name[0] == "w" else value) for name, value in after.items()}


def cut(done: float, first: State, after: State) -> State:
    """Remove nine tenths of the hidden units."""
    kept_units = len(first["w.1.bias"]) // 9
    found = {name: value.clone() for name, value in after.items()}
    for name, value in found.items():
        for layer, places in (
            ("1.", (slice(kept_units, None),)),
            ("4.", (slice(kept_units, None),)),
            ("4.", (slice(None), slice(kept_units, None))),
            ("6.", (slice(None), slice(kept_units, None))),
        ):
            if name[2:].startswith(layer) and value.dim() >= len(places) and name[0] in "wm":
                value[places] = (1 - done) * first[name][places] if name[0] == "w" else 0
    return found


def mute(done: float, first: State, after: State) -> State:
    """Nine tenths of the hidden units never fire again, by biases that fall faster than weights can follow."""
    found = {name: value.clone() for name, value in after.items()}
    kept_units = len(first["w.1.bias"]) // 10
    for name in ("1.bias", "4.bias"):
        found[f"w.{name}"][kept_units:] = first[f"w.{name}"][kept_units:] - 100 * done
        found[f"m.{name}"][kept_units:] = 0
    return found


def freeze(done: float, first: State, after: State) -> State:
    """Second moments so large that no weight moves."""
    return {name: torch.full_like(value, 1e30) if name[0] == "v" else value for name, value in after.items()}


def jumping(checked: CheckedOrder, way: Callable[[float, State, State], State], moves: int, apart: int = 1) -> Cheating:
    """Return a cheat that reaches a cheap state in `moves` forged steps, `apart` steps apart, from step 20 on."""

    def spoil(step: int, before: State, after: State) -> State:
        move, between = divmod(step - 20, apart)
        return way((move + 1) / moves, first, after) if 0 <= move < moves and not between else after

    first = Computation(checked, CPU).first
    return Cheating(checked, spoil)
