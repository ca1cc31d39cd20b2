"""The model of the program plays itself: money is conserved, and nothing counts twice, whatever anybody sends."""

from __future__ import annotations

from contract_model.game import Game


def play(seed: int, turns: int = 400) -> set[str]:
    game = Game(seed)
    seen = {game.turn() for _ in range(turns)}
    game.end()
    return seen


def test_whatever_is_sent_money_is_conserved_and_every_contract_ends() -> None:
    seen = set[str]().union(*(play(seed) for seed in range(3)))
    assert seen >= {"Start", "Claim", "Seat", "Judge", "Accept", "Notice", "Close", "Release", "Stake", "CheckIn"}
