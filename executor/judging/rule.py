"""Is this the state after that one? The check of a single step, across machines whose rounding differs.

The worker's own moments imply a gradient. It must be the juror's, within limits that no honest step of 3,024 on six
kinds of machines has reached and every cheaper arithmetic exceeds; and weights and second moments must follow from the
moments by the optimizer's formula, to the last bits. Looser limits that first come to mind let a worker plant a
backdoor: where no gradient ever was, Adam turns a push of any size into a full step. All arithmetic here is float64.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass
from typing import NamedTuple, TypeVar

import torch
from torch import Tensor
from torch._utils import _flatten_dense_tensors

from ...protocol.errors import OrderAtFault
from .moments import hidden_share, length
from .port import Optimizer, State, Training
from .shaking import REPETITIONS, failures, rounding, swayed

WHOLE_MAX = 1e-4
"""Distance of the two gradients, of the juror's length. Honest: 5e-5 at most; TF32 arithmetic: 1.8e-4 at least."""
TENSOR_MAX = 1e-3  # the same within each tensor
EFFECT_MAX = 1e-3
"""What Adam makes of that distance, in units of the learning rate (rms in a tensor). Honest: 5e-4 at most. Pushed this
far at each step, a backdoor worked in 0.7 % of cases after 4,000 steps, where 0.2 % do by chance."""
FORMULA_MAX = 4.0
"""Errors of the optimizer's formula, in units of its rounding. Honest: 1.4 at most; a rate of 0.99: 26,800."""
BUFFERS_MAX = 1e-3  # distance of the buffers, of their change. Honest: 3e-4 at most.
MEAN_MAX = 1e-6
"""Distance of a norm's running mean, of the deviation beside it: where the mean should be zero it is rounding alone,
and its change says nothing. Honest: 1e-7 at most."""
ROUNDING_ALLOWED = 2
"""Times the rounding that the juror measured, for each number: two machines may err in opposite directions."""
NOISE_MAX = 0.02  # share of the gradient that rounding may decide. Honest: 0.013 at most. Beyond, anything would pass.
GRAVE = 10  # times a limit, from which on no honest juror can have overlooked it

_STRETCH = 1 << 15
Y = TypeVar("Y")
S = TypeVar("S")


@dataclass(frozen=True, slots=True)
class Finding:
    """`excess` is the largest measure in units of its limit: above 1 the step is false, and `reason` says by what."""

    excess: float
    reason: str = ""
    unclear: bool = False  # rounding decides about this step: nobody can judge it
    inconclusive: bool = False  # in the grey zone just beyond a bf16 limit: not paid, and not slashed

    @property
    def false(self) -> bool:
        return not self.unclear and not self.inconclusive and self.excess > 1


def judge_step(
    compute: Training,
    step: int,
    before: State,
    after: State,
    gradient: State | None,
    seed: int,
    elsewhere: Callable[[], Generator[Y, S, Training]],
) -> Generator[Y | None, S, Finding]:
    """Judge `step` from the state `before` it to the one `after` it; yields None to show that it is alive.

    `gradient` is what `attempt_gradient` found at `before`. `seed` is the juror's own: nobody can prepare for it.
    `elsewhere` gives `compute` with the sides on which numbers fell for the worker, see `Training.taking`.
    """
    optimizer = compute.optimizer(step)
    if gradient is None:
        failed = yield from failures(lambda: compute.gradient(before, step), seed)
        return Finding(math.inf, "nobody can do this step", unclear=failed < REPETITIONS)
    formula, first_look = _compare(optimizer, before, after, gradient, None)
    if formula.excess <= 1 and hidden_share(optimizer, before, gradient) > NOISE_MAX:
        return Finding(first_look.excess, "the rounding of its moments hides the gradient", unclear=True)
    if formula.excess > 1 or first_look.excess <= 1:
        return max(formula, first_look, key=lambda finding: finding.excess)
    fallen = gradient
    if compute.edged:
        there = yield from elsewhere()
        # a state may be so made that all numbers look near an edge: whoever chose their sides could leave out the work
        if (yield from swayed(lambda: there.sway(before, step), seed)):
            fallen = attempt_gradient(there, before, step) or gradient
        second_look = _compare(optimizer, before, after, fallen, None)[1]
        if second_look.excess <= 1:
            return second_look
    # of the juror's own sides: strange ones must not make a step unclear
    noise = yield from _bounded_rounding(compute, step, before, gradient, seed)
    if noise is None:
        return Finding(first_look.excess, "rounding decides about it", unclear=True)
    return _compare(optimizer, before, after, fallen, noise)[1]


def can_be_judged(
    compute: Training, step: int, state: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, bool]:
    """Whether machines would agree about `step` from `state`. A worker looks before it binds itself to an order."""
    gradient = attempt_gradient(compute, state, step)
    if gradient is None or hidden_share(compute.optimizer(step), state, gradient) > NOISE_MAX:
        return False
    return (yield from _bounded_rounding(compute, step, state, gradient, seed, repetitions)) is not None


def _bounded_rounding(
    compute: Training, step: int, state: State, gradient: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, State | None]:
    """What rounding may do to each number of the gradient, edges apart; None if it decides too much."""
    try:
        settled = compute.taking(compute.sides(state, step, cautious=True)) if compute.edged else compute
    except OrderAtFault:
        return None
    found = {name: value for name, value in gradient.items() if name.startswith("g.")}
    return (yield from bounded_rounding(lambda: settled.gradient(state, step), found, seed, repetitions))


def bounded_rounding(
    attempt: Callable[[], State], found: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, State | None]:
    """The same of whatever `attempt` has `found`."""
    noise = yield from rounding(attempt, found, seed, repetitions)
    return noise if noise is not None and length(noise) <= NOISE_MAX * length(found) else None


def attempt_gradient(compute: Training, state: State, step: int) -> State | None:
    """The juror's own gradient; None where it cannot be computed or is not finite."""
    try:
        gradient = compute.gradient(state, step)
    except OrderAtFault:
        return None
    return gradient if math.isfinite(length(gradient)) else None


def _compare(
    optimizer: Optimizer, before: State, after: State, gradient: State, noise: State | None
) -> tuple[Finding, Finding]:
    """What the formula says, and what the gradient and the buffers say."""
    formula = woken = apart = size = 0.0
    tensors: list[tuple[float, str]] = []
    for names in _groups({name[2:]: value.numel() for name, value in gradient.items() if name.startswith("g.")}):
        sums: list[tuple[float, ...]] = [(0.0, 0.0, 0.0)] * len(names)
        for look in _looks(optimizer, list(names), before, after, gradient, noise):
            formula, woken = max(formula, look.formula), max(woken, look.woken)
            sizes = list(names.values()) if len(names) > 1 else [len(look.apart)]
            lengths = _lengths([look.apart, look.own, look.effect], sizes)
            sums = [tuple(map(math.hypot, *pair)) for pair in zip(sums, lengths, strict=True)]
        for (name, count), (distance, own, effect) in zip(names.items(), sums, strict=True):
            apart, size = math.hypot(apart, distance), math.hypot(size, own)
            tensors.append((_ratio(distance, own) / TENSOR_MAX, f"the gradient of {name} is another"))
            tensors.append((effect / math.sqrt(count) / EFFECT_MAX, f"{name} was pushed"))
    whole, still = (
        (_ratio(apart, size) / WHOLE_MAX, "the gradient is another"),
        (woken, "weights move without a gradient"),
    )
    measures = [whole, still, *tensors, *_buffers(before, after, gradient)]
    return _worst([(formula / FORMULA_MAX, "the weights do not follow from the moments")]), _worst(measures)


def _buffers(before: State, after: State, gradient: State) -> Iterator[tuple[float, str]]:
    buffers = [name for name in gradient if name.startswith("b.")]
    for name in buffers:
        if not gradient[name].is_floating_point() and not torch.equal(after[name], gradient[name]):
            yield math.inf, f"the buffer {name[2:]} is another"
    names = [name for name in buffers if gradient[name].is_floating_point()]
    if not names:
        return
    rows = torch.stack([torch.cat([table[name].reshape(-1) for name in names]) for table in (before, after, gradient)])
    old, shown, own = rows.double().unbind()
    beyond = ((shown - own).abs_() - 2 * ulp(rows[:2].abs().amax(0)) - _means_rounding(gradient, names)).clamp_(min=0)
    sizes = [gradient[name].numel() for name in names]
    for name, (apart, moved) in zip(names, _lengths([beyond, own - old], sizes), strict=True):
        yield _ratio(apart, moved) / BUFFERS_MAX, f"the buffer {name[2:]} is another"


def _means_rounding(gradient: State, names: list[str]) -> Tensor:
    """What it may do to each number of these buffers: to running means only."""
    allowed = []
    for name in names:
        spread = gradient.get(f"{name[:-4]}var") if name.endswith("running_mean") else None
        if spread is None or spread.shape != gradient[name].shape:
            spread = torch.zeros_like(gradient[name])
        allowed.append(MEAN_MAX * spread.clamp(min=0).double().sqrt().reshape(-1))
    return torch.cat(allowed)


def _worst(measures: list[tuple[float, str]]) -> Finding:
    """The largest excess, and the first reason to call the step false."""
    reasons = (reason for excess, reason in measures if not excess <= 1)
    return Finding(max(math.inf if math.isnan(excess) else excess for excess, _ in measures), next(reasons, ""))


def _largest(values: Tensor) -> float:
    """What is no number counts as infinite: it comes of states that no honest worker has."""
    largest = float(values.max())
    return math.inf if math.isnan(largest) else largest


def _lengths(rows: list[Tensor], sizes: list[int]) -> list[tuple[float, ...]]:
    """For each piece of `sizes` numbers, its length in every row."""
    pieces = [piece for row in rows for piece in torch.split_with_sizes(row, sizes)]
    lengths: list[float] = torch.stack(torch._foreach_norm(pieces)).tolist()
    return [tuple(lengths[place :: len(sizes)]) for place in range(len(sizes))]


def _ratio(part: float, whole: float) -> float:
    return 0.0 if part == 0 else part / whole if whole > 0 else math.inf


def ulp(values: Tensor) -> Tensor:
    """Distance from each float32 to the next one away from zero, as float64."""
    power = (values.view(torch.int32) & 0x7F800000).view(torch.float32).double()
    return power.mul_(2.0**-23).clamp_(min=2.0**-149)


def _groups(sizes: dict[str, int]) -> Iterator[dict[str, int]]:
    """Tensors that are looked at together: small ones, as far as they fit one stretch, and each large one alone."""
    group: dict[str, int] = {}
    for name, size in sizes.items():
        if group and sum(group.values()) + size > _STRETCH:
            yield group
            group = {}
        group[name] = size
    yield group


class _Look(NamedTuple):
    """At some numbers, one after another."""

    apart: Tensor  # distance of the two gradients beyond what rounding allows
    own: Tensor  # the juror's gradient
    effect: Tensor  # what Adam makes of that distance, in units of the rate
    woken: float  # how far numbers went that have no gradient on the juror's machine, in units of what rounding allows
    formula: float  # largest error of the optimizer's formula, in units of its rounding


def _looks(
    optimizer: Optimizer, names: list[str], before: State, after: State, gradient: State, noise: State | None
) -> Iterator[_Look]:
    """At a group, a stretch at a time that fits the processor's cache."""
    slots = "wmv" if optimizer.beta2 else "wm"
    sources = [(state, slot) for slot in slots for state in (before, after)]
    sources += [(table, "g") for table in (gradient, noise) if table is not None]
    flat = [_flatten_dense_tensors([table[f"{slot}.{name}"] for name in names]) for table, slot in sources]  # type: ignore[no-untyped-call]
    look = _adam if optimizer.beta2 else _sgd
    for first in range(0, len(flat[0]), _STRETCH):
        rows = torch.stack([values[first : first + _STRETCH] for values in flat])
        yield look(optimizer, rows, rows.double(), noisy=noise is not None)


def _adam(o: Optimizer, rows: Tensor, exact: Tensor, *, noisy: bool) -> _Look:
    """`rows` are weights and both moments, each before and after; own gradient; and rounding, if it was measured."""
    w0, w1, m0, m1, v0, v1, g = exact[:7].unbind()
    share, count = 1 - o.beta1, o.step + 1
    pull = o.decay * w0 if o.coupled else torch.zeros_like(w0)
    implied = (m1 - o.beta1 * m0) / share
    unit = ((v1 / (1 - o.beta2**count)).sqrt_() + o.epsilon) * (1 - o.beta1**count)
    update = o.rate * m1 / unit
    largest = rows[:4].abs().view(2, 2, -1).amax(1)
    w_ulp, m_ulp, v_ulp, u_ulp, pull_ulp = ulp(
        torch.cat([largest, rows[5:6], torch.stack([update, pull]).float()])
    ).unbind()
    slack = 2 * m_ulp / share + (pull_ulp if o.coupled else 0)
    squares_off = (v1 - o.beta2 * v0 - (1 - o.beta2) * implied.square()).abs_()
    squares_room = (1 - o.beta2) * slack * (2 * implied.abs() + slack) + 2 * v_ulp
    weights_off = (w1 - (1 - (0 if o.coupled else o.rate * o.decay)) * w0 + update).abs_()
    formula = _largest(torch.maximum(squares_off / squares_room, weights_off / (w_ulp + 4 * u_ulp)))
    beyond, woken = _beyond(implied - pull, slack, g, exact[7] if noisy else None)
    return _Look(beyond, g, beyond * share / unit, woken, formula)


def _sgd(o: Optimizer, rows: Tensor, exact: Tensor, *, noisy: bool) -> _Look:
    """The same without second moments."""
    w0, w1, m0, m1, g = exact[:5].unbind()
    pull, update = o.decay * w0, o.rate * m1
    implied = m1 - o.beta1 * m0 - pull
    largest = rows[:4].abs().view(2, 2, -1).amax(1)
    w_ulp, m_ulp, pull_ulp, u_ulp = ulp(torch.cat([largest, torch.stack([pull, update]).float()])).unbind()
    beyond, woken = _beyond(implied, 2 * m_ulp + pull_ulp, g, exact[5] if noisy else None)
    formula = _largest((w1 - w0 + update).abs_() / (w_ulp + 4 * u_ulp))
    return _Look(beyond, g, torch.zeros_like(g), woken, formula)


def _beyond(implied: Tensor, slack: Tensor, g: Tensor, noise: Tensor | None) -> tuple[Tensor, float]:
    apart, allowed = (implied - g).abs_(), slack if noise is None else slack + ROUNDING_ALLOWED * noise
    woken = _largest(torch.where(g == 0, apart / allowed, 0.0))
    return (apart - allowed).clamp_(min=0), woken
