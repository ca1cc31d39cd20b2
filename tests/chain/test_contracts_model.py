"""Random instruction sequences give the same results, accounts and balances on the real program and on its model."""

from __future__ import annotations

import random
from collections import Counter

import pytest

from contract_model.twins import play

TURNS = 400
MOVES = {"Start", "Claim", "Seat", "Judge", "Accept", "Notice", "Close", "Release", "CheckIn", "Stake"}
LEAST_ACCEPTED = 20  # accepted instructions of each kind, over all games
CODES_SEEN = 22  # distinct error codes, over all games


@pytest.mark.slow
def test_the_program_does_what_the_model_says() -> None:
    assert play(3, TURNS).accepted.keys() >= MOVES


def assert_all_moves_match(seeds: range) -> None:
    accepted = Counter[str]()
    refused = Counter[int | None]()
    for seed in seeds:
        twins = play(seed, TURNS)
        accepted += twins.accepted
        refused += twins.refused
    print(dict(accepted), sorted(refused.items(), key=str))
    assert min(accepted[name] for name in MOVES) >= LEAST_ACCEPTED
    assert len(refused) >= CODES_SEEN


@pytest.mark.long
def test_more_random_sequences_match_the_model_and_cover_all_moves() -> None:
    assert_all_moves_match(range(100, 109))


@pytest.mark.long
@pytest.mark.soak
def test_sequences_from_new_seeds_match_the_model() -> None:
    first = random.SystemRandom().getrandbits(48)
    assert_all_moves_match(range(first, first + 30))
