"""Random games of the real program against a model of it: same answers, same accounts, same money, move by move."""

from __future__ import annotations

import os
import random
from collections import Counter

import pytest

from contract_model.twins import play

TURNS, PARTS, GAMES_OF_A_PART = 400, 4, 50
"""80,000 moves: 10,000 sequences of eight. A game outlives a sequence: its contracts are there for the next."""
MOVES = 12  # kinds of instructions that the games often send with success
RARE = {"Evict", "Redraw", "WithdrawClaim"}  # need a claim that stays open; test_contracts_votes.py aims at each
LEAST_ACCEPTED, CODES_SEEN = 10, 14  # of each kind, and different refusals, in one part


@pytest.mark.slow
def test_the_program_does_what_the_model_says() -> None:
    """Some fifty sequences of eight moves, so that the fast tests know, too, when the two disagree."""
    assert play(3, TURNS).accepted.keys() >= {
        "Start",
        "Claim",
        "Seat",
        "Judge",
        "Accept",
        "Object",
        "Finish",
        "CheckIn",
    }


@pytest.mark.long
@pytest.mark.parametrize("part", range(PARTS))
def test_ten_thousand_sequences(part: int) -> None:
    """The same games in CI, new ones elsewhere."""
    first = part << 32 if os.environ.get("CI") else random.SystemRandom().getrandbits(48)
    accepted, refused = Counter[str](), Counter[int | None]()
    for seed in range(first, first + GAMES_OF_A_PART):
        twins = play(seed, TURNS)
        accepted += twins.accepted
        refused += twins.refused
    print(dict(accepted), sorted(refused.items(), key=str))
    common = [count for name, count in accepted.items() if name not in RARE]
    assert min(common) >= LEAST_ACCEPTED and len(common) == MOVES
    assert sum(accepted[name] for name in RARE) >= LEAST_ACCEPTED
    assert len(refused) >= CODES_SEEN
