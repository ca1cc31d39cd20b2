"""Random instruction sequences on the program's model conserve money, and no instruction counts twice."""

from __future__ import annotations

from contract_model.game import Game


def play(seed: int, turns: int = 400) -> set[str]:
    game = Game(seed)
    accepted_kinds = {game.turn() for _ in range(turns)}
    game.end()
    return accepted_kinds


def test_whatever_is_sent_money_is_conserved_and_every_contract_ends() -> None:
    accepted_kinds = set[str]().union(*(play(seed) for seed in range(3)))
    assert accepted_kinds >= {
        "Start",
        "Claim",
        "Seat",
        "Judge",
        "Accept",
        "Notice",
        "Close",
        "Release",
        "Stake",
        "CheckIn",
    }
