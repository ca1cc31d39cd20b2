"""Tests the deterministic RNG: its frozen output and its distributions."""

from __future__ import annotations

from hashlib import sha256

import pytest
import torch

from cyxnode.executor.program.draws import RandomStream


def digest(*values: torch.Tensor) -> str:
    return sha256(b"".join(value.numpy().astype("<f4").tobytes() for value in values)).hexdigest()[:32]


def test_the_random_stream_matches_its_frozen_digest() -> None:
    """If these bits change, nodes of different releases reject each other's work."""
    draws = RandomStream("step", 7, 3)
    values = draws.uniform((3, 5)), draws.normal((7,)), draws.mask((4, 3), 0.25)
    assert digest(*values) == "4d238c1551e7cba4d9f6fab0658adfd8"


def test_each_stream_key_gives_distinct_and_repeatable_numbers() -> None:
    first = RandomStream("step", 7, 3).uniform((8,))
    assert torch.equal(first, RandomStream("step", 7, 3).uniform((8,)))
    for other in (RandomStream("step", 7, 4), RandomStream("step", 8, 3), RandomStream("evaluation", 7, 3)):
        assert not torch.equal(first, other.uniform((8,)))


def test_uniform_and_normal_samples_have_the_right_moments() -> None:
    draws = RandomStream("step", 1)
    share = draws.uniform((200_000,)).double()
    normal = draws.normal((200_000,)).double()
    assert 0 <= float(share.min()) < float(share.max()) < 1
    assert float(share.mean()) == pytest.approx(0.5, abs=0.003)
    assert float(share.var()) == pytest.approx(1 / 12, rel=0.01)
    assert float(normal.mean()) == pytest.approx(0, abs=0.01)
    assert float(normal.std()) == pytest.approx(1, rel=0.01)
    assert float((normal.abs() > 2).double().mean()) == pytest.approx(0.0455, abs=0.004)


@pytest.mark.parametrize("dropped", [0.0, 0.1, 0.5, 0.95])
def test_a_mask_drops_its_share_and_keeps_the_mean(dropped: float) -> None:
    mask = RandomStream("step", 1, 2).mask((500, 400), dropped)
    assert float((mask == 0).double().mean()) == pytest.approx(dropped, abs=0.005)
    assert float(mask.double().mean()) == pytest.approx(1, abs=0.03)
    assert len(mask.unique()) <= 2


def test_integers_are_uniform_and_permutations_are_complete() -> None:
    draws = RandomStream("step", 1)
    numbers = draws.integers(-3, 4, (70_000,))
    assert [int(one) for one in numbers.unique()] == [-3, -2, -1, 0, 1, 2, 3]
    assert float((numbers == 0).double().mean()) == pytest.approx(1 / 7, abs=0.005)
    assert sorted(draws.permutation(100).tolist()) == list(range(100))


def test_a_fork_draws_the_same_numbers_and_leaves_the_original_where_it_was() -> None:
    draws = RandomStream("step", 1, 2)
    draws.uniform((5,))
    fork = draws.fork()
    assert torch.equal(fork.normal((7,)), draws.normal((7,)))
    assert not torch.equal(fork.uniform((5,)), RandomStream("step", 1, 2).uniform((5,)))
