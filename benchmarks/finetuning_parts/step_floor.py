"""Prints the seconds that one step of the README's job needs for its layers' products with frozen weights alone.

These are the forward and the backward product of each linear layer of SmolLM2-135M on 216 tokens, without the output
layer. They run in float32 with PyTorch's default settings, and the fastest of five passes counts.
"""

from __future__ import annotations

import timeit

import torch

TOKENS = 216
LAYERS = 30
HIDDEN = 576
KEYS = 192
INNER = 1536
ATTENTION_SHAPES = (HIDDEN, HIDDEN), (KEYS, HIDDEN), (KEYS, HIDDEN), (HIDDEN, HIDDEN)
MLP_SHAPES = (INNER, HIDDEN), (INNER, HIDDEN), (HIDDEN, INNER)


def floor_s() -> float:
    weights = [torch.randn(shape) for shape in (*ATTENTION_SHAPES, *MLP_SHAPES) * LAYERS]
    activations = {width: torch.randn(TOKENS, width) for width in (HIDDEN, KEYS, INNER)}

    def multiply() -> None:
        for weight in weights:
            outputs, inputs = weight.shape
            torch.mm(activations[inputs], weight.T)
            torch.mm(activations[outputs], weight)

    return min(timeit.repeat(multiply, number=1, repeat=5))


if __name__ == "__main__":
    print(floor_s())
