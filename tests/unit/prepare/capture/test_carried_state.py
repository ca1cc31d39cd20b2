"""Python state is refused exactly when a plain loop depends on it, and capture leaves it as it was."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import nn

from cyxnode.prepare.capture.capture import capture
from cyxnode.protocol.errors import LocalError

BATCH = {"x": torch.linspace(-1, 1, 12).reshape(4, 3)}
STEPS = 0
HIDDEN = torch.zeros(3)


def in_attribute(module):
    module.steps = getattr(module, "steps", 0) + 1
    return module.steps


def in_global(_):
    global STEPS
    STEPS += 1
    return STEPS


def in_closure():
    steps = 0

    def count(_):
        nonlocal steps
        steps += 1
        return steps

    return count


class InObject:
    __slots__ = ("steps",)

    def __init__(self):
        self.steps = 0.0

    def __call__(self, _):
        self.steps += 1
        return self.steps


class InClass:
    steps = 0

    def count(self, _):
        InClass.steps += 1
        return InClass.steps


def in_item(table, key):
    def count(_):
        table[key] += 1
        return table[key]

    return count


PLACES = {
    "attribute": lambda: in_attribute,
    "global": lambda: in_global,
    "closure": in_closure,
    "object": InObject,
    "class": lambda: InClass().count,
    "list": lambda: in_item([0], 0),
    "dict": lambda: in_item({"steps": 0}, "steps"),
}
RULES = {
    "switch": lambda step, at: float(step >= at),
    "ramp": lambda step, at: min(1.0, 1e-9 * step / at),
    "once": lambda step, at: float(step == at),
    "window": lambda step, at: float(at <= step < at + 5),
    "period": lambda step, at: float(step % at == at - 2),
    "epoch": lambda step, at: float(step // at == 3),
    "never": lambda step, at: 0.5 if step % at else 1 / 2,
}


@pytest.mark.slow
@pytest.mark.parametrize("place", PLACES)
@settings(max_examples=8, deadline=None, derandomize=True)
@given(rule=st.sampled_from(sorted(RULES)), at=st.integers(2, 3_000))
def test_a_counter_is_refused_if_a_plain_loop_depends_on_it(place, rule, at):
    module = nn.Linear(3, 1)
    count = PLACES[place]()
    weight = RULES[rule]

    def loss(module, batch):
        return module(batch["x"]).mean() * (1 + weight(count(module), at))

    if len({weight(step, at) for step in range(1, 4 * at)}) > 1:
        with pytest.raises(LocalError, match=r"(steps|STEPS|table).*: changes from step to step"):
            capture(module, loss, BATCH)
    else:
        capture(module, loss, BATCH)
    assert (STEPS, InClass.steps) == (0, 0) and not hasattr(module, "steps")
    assert place in ("attribute", "global", "class") or count(module) == 1


def hidden_state(state, module, x):
    global HIDDEN
    HIDDEN = module(x).mean(0) + 0 * HIDDEN.detach()
    return HIDDEN


def first_batch(state, module, x):
    state.mean = x.mean() if state.mean is None else state.mean
    return module(x - state.mean)


def noise_drawn_once(state, module, x):
    state.mean = torch.randn(3) if state.mean is None else state.mean
    return module(x + state.mean)


def late_gradient(state, module, x):
    state.array += 1
    return module(x) + (module(x) if state.array[0] > 500 else module(x).detach())


def long_history(state, module, x):
    state.history.append("step")
    return module(x) * (2 if len(state.history) > 500 else 1)


def iterator(state, module, x):
    return module(x) * (2 if next(state.count) > 500 else 1)


def tensor_in_place(state, module, x):
    return module(x) * state.tensor.add_(1e-6)


def cached_constant(state, module, x):
    state.mean = torch.ones(3, 3).tril() if state.mean is None else state.mean.to(x.device)
    return module(x) @ state.mean


def logged(state, module, x):
    state.mean = module(x)
    state.history.append(state.mean.detach())
    return torch.vmap(torch.sin)(state.mean) + torch.rand(3)


def loss_with(step):
    state = SimpleNamespace(mean=None, array=np.zeros(1), history=[], count=itertools.count(), tensor=torch.ones(()))
    return state, lambda module, batch: step(state, module, batch["x"]).square().mean()


@pytest.mark.parametrize(
    "step", [hidden_state, first_batch, noise_drawn_once, late_gradient, long_history, iterator, tensor_in_place]
)
def test_other_state_that_results_depend_on_is_refused(step):
    state, loss = loss_with(step)
    with pytest.raises(LocalError, match=r"(HIDDEN|state\.\w+).*: changes from step to step.*register_buffer"):
        capture(nn.Linear(3, 3), loss, BATCH)
    assert (state.mean, state.history, state.array[0], state.tensor, HIDDEN.grad_fn) == (None, [], 0, 1, None)


@pytest.mark.parametrize("step", [cached_constant, logged])
def test_caches_and_logs_are_allowed(step):
    state, loss = loss_with(step)
    capture(nn.Sequential(nn.utils.spectral_norm(nn.Linear(3, 3)), nn.BatchNorm1d(3)), loss, BATCH)
    assert (state.mean, state.history) == (None, [])
