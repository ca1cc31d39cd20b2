"""Proves that a module's weights are still random, by finding them among the numbers that PyTorch has drawn.

Their range or distribution would be no proof, since trained weights can have any. This knows uniform and normal values
of any scale that were drawn on the CPU, in float32, since the last `torch.manual_seed`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator

import torch
from torch import Tensor, nn

from ..capture.placeholders import has_values

_DRAWS_MAX = 1 << 26  # The search ends here, after a few seconds. A larger model counts as trained.
_PIECE_SIZE = 1 << 20
_PATTERN_SIZE = 8
_VALUES_MIN = 4  # Fewer values could match by chance.
_WEIGHTS_MAX = 4  # The number of weights that are looked for, from the first to the last.
_TOLERANCE = 1e-5  # Relative to the largest value.


def has_random_weights(module: nn.Module) -> bool:
    """Return whether the trainable matrices of the module are exactly as they were drawn."""
    padded = {
        layer.weight for layer in module.modules() if isinstance(layer, nn.Embedding) and layer.padding_idx is not None
    }
    weights = [
        weight
        for weight in module.parameters()
        if weight.requires_grad and has_values(weight) and weight not in padded  # Its padding was set to zero.
        if weight.ndim > 1 and weight.numel() >= _VALUES_MIN
    ]
    positions = sorted({step * (len(weights) - 1) // (_WEIGHTS_MAX - 1) for step in range(_WEIGHTS_MAX)})
    return bool(weights) and all(_was_drawn(weights[position]) for position in positions)


def _was_drawn(weight: Tensor) -> bool:
    if weight.dtype != torch.float32 or weight.layout != torch.strided or weight.is_meta:
        return False
    values = weight.detach().cpu().flatten()
    # Each distribution has a pattern that is proportional to its uniform draws, and the number of draws before it.
    patterns: list[tuple[Callable[..., Tensor], Tensor, int]] = [(_uniform, values[:_PATTERN_SIZE], 0)]
    if len(values) >= 2 * _PATTERN_SIZE:
        # PyTorch makes 16 normal values from 8 radii and 8 angles. For an incomplete last block, it draws 16 more.
        turns = torch.atan2(values[-8:], values[-16:-8]) / math.tau % 1
        patterns.append((torch.randn, 2 * turns - 1, len(values) + (8 if len(values) % 16 else -8)))
    for start, draws in _earlier_draws():
        for draw, pattern, offset in patterns:
            for position in _positions_of(pattern, draws):
                if _is_proportional(values, draw(len(values), generator=_generator_at(start + position - offset))):
                    return True
    return False


def _earlier_draws() -> Iterator[tuple[int, Tensor]]:
    """Yield overlapping pieces of what the default generator has drawn, each with the position of its start."""
    generator = _generator_at(0)
    upcoming = _uniform(_PATTERN_SIZE, generator=torch.default_generator.clone_state())
    overlap = _uniform(_PATTERN_SIZE, generator=generator)
    for start in range(0, _DRAWS_MAX, _PIECE_SIZE):
        draws = torch.cat([overlap, _uniform(_PIECE_SIZE, generator=generator)])
        yield start, draws
        if _positions_of(upcoming, draws):
            return
        overlap = draws[-_PATTERN_SIZE:]


def _positions_of(pattern: Tensor, draws: Tensor) -> list[int]:
    """Return where `draws` are proportional to `pattern`."""
    windows = draws.unfold(0, len(pattern), 1)
    pattern = pattern / pattern.abs().max()  # This is NaN for zeros, which then match nowhere.
    largest, other = pattern.abs().topk(2).indices.tolist()
    is_near = (windows[:, largest] * pattern[other] - windows[:, other] * pattern[largest]).abs() <= _TOLERANCE
    return [position for position in is_near.nonzero()[:, 0].tolist() if _is_proportional(pattern, windows[position])]


def _is_proportional(first: Tensor, second: Tensor) -> bool:
    return torch.allclose(first / first.abs().max(), second / second.abs().max(), rtol=0, atol=_TOLERANCE)


def _generator_at(position: int) -> torch.Generator:
    generator = torch.Generator().manual_seed(torch.initial_seed())
    for start in range(0, position, _PIECE_SIZE):
        _uniform(min(_PIECE_SIZE, position - start), generator=generator)
    return generator


def _uniform(count: int, generator: torch.Generator) -> Tensor:
    return torch.empty(count, dtype=torch.float32, device="cpu").uniform_(-1, 1, generator=generator)
