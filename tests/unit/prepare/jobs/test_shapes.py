"""A DataLoader's batches are padded to a few shapes, but only if that trains the same weights."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from torch import nn
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader

from cyxnode.executor.data.plan import plan_of
from cyxnode.prepare.readers.padding import PADDED_SHAPES, enclosing_shape, padded_shapes
from support.training.data_jobs import node_result, plain_loop, prepared

PAD = 9
EXAMPLES = [(torch.arange(length) % PAD, length % 2) for length in range(1, 31)]


def collate(examples):
    inputs, targets = zip(*examples, strict=True)
    return pad_sequence(list(inputs), batch_first=True, padding_value=PAD), torch.tensor(targets)


class BagOfTokens(nn.Module):
    def __init__(self, masks_padding: bool) -> None:
        super().__init__()
        self.masks_padding = masks_padding
        self.embedding = nn.Embedding(PAD + 1, 2)
        nn.init.zeros_(self.embedding.weight)  # Only the gradient shows whether padding matters.

    def forward(self, tokens):
        vectors = self.embedding(tokens)
        return (vectors * (tokens != PAD)[..., None] if self.masks_padding else vectors).sum(1)


@pytest.mark.slow
@pytest.mark.parametrize("masks_padding", [True, False])
def test_a_padding_collator_gives_the_weights_of_a_plain_loop(masks_padding) -> None:
    model = BagOfTokens(masks_padding)
    loader = DataLoader(EXAMPLES, 3, collate_fn=collate)
    job = prepared(model, loader, validation=0)
    assert (len(job.plan.shapes) <= PADDED_SHAPES) == masks_padding
    torch.testing.assert_close(node_result(job)[0], plain_loop(model, loader, 1))


@settings(max_examples=30)
@given(st.lists(st.tuples(st.integers(1, 2), st.integers(1, 512), st.integers(1, 128)), min_size=1, max_size=60))
def test_padded_shapes_are_few_and_hold_their_batches(sizes) -> None:
    shapes = [((rows, source), (rows, source), (rows, target)) for rows, source, target in sizes]
    plan = plan_of(shapes, np.zeros(2 * len(shapes), np.int32), 1, 1)
    targets = padded_shapes(plan)
    assert len(set(targets)) <= PADDED_SHAPES
    for shape, target in zip(plan.shapes, targets, strict=True):
        assert enclosing_shape([shape, target]) == target
        assert target[0] == target[1]
        assert target[0][0] == shape[0][0]
