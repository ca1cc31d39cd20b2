"""Differential testing: the real program and the model must agree after every random instruction."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.envelope.identity import KeyPair
from support.chain.contract_world import PROGRAM, Rejected, World

from .game import POOLS, Game
from .program import Program, Refused


class Twins(Game):
    """Sends each instruction to both the model and the real program."""

    def __init__(self, seed: int) -> None:
        self.world = World()
        self.elsewhere = self.world.vault()
        self.accepted = Counter[str]()
        self.refused = Counter[int | None]()
        super().__init__(seed, Program(self.world.config, bytes(PROGRAM), self.world.slot))

    def execute(self, sender: KeyPair, moves: Sequence[ix.Instruction]) -> None:
        """Execute a transaction on both, and assert that both accept it or both refuse it."""
        if self.program.now != self.world.slot:
            self.world.advance(slots=self.program.now - self.world.slot)
        first = moves[0]
        if hasattr(first, "job") and first.job in self.program.released:
            assert self.world.find(first.job) is None
            raise Refused("released")
        try:
            if isinstance(first, ix.Deposit):
                self.world.fund(sender, first.amount)
            self.world.submit(sender, *(move for move in moves if not isinstance(move, ix.Deposit)))
        except Rejected as error:
            self.refused[error.code] += 1
            super().execute(sender, moves)
            raise AssertionError(f"the program refuses what the model accepts: {moves}") from error
        try:
            super().execute(sender, moves)
        except Refused as error:
            raise AssertionError(f"the program accepts what the model refuses: {moves}") from error
        self.accepted[type(first).__name__] += 1
        self.compare()

    def compare(self) -> None:
        """Assert that all accounts equal the model's, and that the vault holds their total."""
        for key in (*self.keys, self.world.treasury):
            expected = self.program.purse(key.node_id)
            if expected is not None:
                actual = self.world.purse(key)
                assert actual == replace(expected, lamports=actual.lamports) and actual.used == expected.used
        for pool in POOLS:
            assert self.world.roll(pool).places == tuple(self.program.rolls[pool])
        for job, contract in self.program.contracts.items():
            assert self.world.find(job) == contract
        assert self.world.vault() == self.elsewhere + self.program.total()


def play(seed: int, turns: int) -> Twins:
    twins = Twins(seed)
    for turn in range(turns):
        try:
            twins.turn()
        except AssertionError as error:
            raise AssertionError(f"play({seed}): they differ after {turn} moves: {error}") from error
    twins.end()
    return twins
