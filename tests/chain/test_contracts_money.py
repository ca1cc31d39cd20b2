"""Every way in which a contract ends, played on the program and on the model: all purses and the vault agree to the
micro-CYX after each step."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest

from contract_model.game import POOLS
from contract_model.twins import Twins
from contract_world import CYX, HOUR
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, Vote
from cyxnode.protocol.contract.draw import needed
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.units import MicroCyx

FOURTEEN_KEYS = 5  # a seed whose game has so many


class Play(Twins):
    """One contract between the first two keys."""

    def __init__(self, price: int, fee: int) -> None:
        super().__init__(FOURTEEN_KEYS)
        assert len(self.keys) == 14
        self.buyer, self.worker = self.keys[:2]
        self.program.now += 1
        plain = self.world.terms(pool=POOLS[0], memory_mb=1, units=7, price=MicroCyx(price), fee=MicroCyx(fee))
        terms = replace(plain, last_slot=self.program.now)
        self.execute(self.worker, [self.world.award(terms, self.worker, self.buyer)])

    @property
    def contract(self) -> Contract:
        return next(iter(self.program.contracts.values()))

    def claim(self, units: int = 7, *, fault: bool = False) -> None:
        self.execute(self.worker, [ix.Claim(self.contract.job, units, fault, b"c" * 32)])

    def seat(self) -> None:
        self.program.now += 1
        self.execute(self.buyer, [ix.Seat(self.contract.job)])

    def judge(self, kind: Kind) -> None:
        """By the last of the jurors, not the first."""
        contract = self.contract
        count = needed(len(contract.jury), contract.draw, right=kind is Kind.RIGHT)
        signers = [self.key_of(juror) for juror in self.world.find(contract.job).jury[-count:]]  # type: ignore[union-attr]
        self.execute(self.buyer, [self.world.verdict(contract, kind, signers)])

    def inconclusive(self, doubting: int, right: int = 0) -> None:
        self.world.by_id |= {key.node_id: key for key in self.keys}
        self.execute(self.worker, [self.world.inconclusive(self.contract, doubting, right)])

    def redraw(self) -> None:
        self.program.now += 4_500
        self.execute(self.worker, [ix.Redraw(self.contract.job)])
        self.seat()

    def vote(self, vote, jurors, after=0):
        self.program.now += after
        for juror in self.contract.jury[-jurors:]:
            self.execute(self.key_of(juror), [ix.CastVote(self.contract.job, vote)])

    def withdraw(self):
        self.execute(self.worker, [ix.WithdrawClaim(self.contract.job)])

    def object(self) -> None:
        self.execute(self.buyer, [ix.Object(self.contract.job, self.contract.units + self.contract.fault)])

    def accept(self, units: int) -> None:
        self.execute(self.worker, [self.world.acceptance(self.contract, units, self.buyer)])

    def finish(self, after: int = 0) -> None:
        self.program.now += after
        self.execute(self.keys[5], [ix.Finish(self.contract.job)])


def _carried(play: Play, units: int = 7, *, fault: bool = False) -> None:
    play.claim(units, fault=fault)
    play.seat()
    play.judge(Kind.RIGHT)


def _judged_again(kind: Kind) -> Callable[[Play], None]:
    def steps(play: Play) -> None:
        _carried(play, 5)
        play.object()
        play.seat()
        play.judge(kind)
        play.finish()

    return steps


def _then(*steps: Callable[[Play], None]) -> Callable[[Play], None]:
    def all_of_them(play: Play) -> None:
        for step in steps:
            step(play)

    return all_of_them


ENDS: dict[str, Callable[[Play], None]] = {
    "the worker is never heard of": lambda play: play.finish(HOUR + 1_500),
    "given up": _then(lambda play: play.claim(0), Play.finish),
    "accepted without a claim": _then(lambda play: play.accept(3), Play.finish),
    "accepted, jurors drawn, none signed": _then(Play.claim, Play.seat, lambda play: play.accept(7), Play.finish),
    "accepted after a verdict": _then(_carried, lambda play: play.accept(6), Play.finish),
    "carried, and nobody objects": _then(_carried, lambda play: play.finish(108_000)),
    "carried in part": _then(lambda play: _carried(play, 4), lambda play: play.finish(108_000)),
    "carried, the order at fault": _then(lambda play: _carried(play, 4, fault=True), lambda play: play.finish(108_000)),
    "carried by the second draw": _then(
        Play.claim, Play.seat, Play.redraw, lambda play: play.judge(Kind.RIGHT), lambda play: play.finish(108_000)
    ),
    "objected, and nobody judges": _then(_carried, Play.object, lambda play: play.finish(216_000)),
    "found false": _then(Play.claim, Play.seat, lambda play: play.judge(Kind.FALSE), Play.finish),
    "silent jurors": _then(Play.claim, Play.seat, lambda play: play.finish(135_000)),
    "no jurors": _then(Play.claim, lambda play: play.finish(135_000)),
    "voted false": _then(Play.claim, Play.seat, lambda play: play.vote(Vote.INVALID, 5), Play.finish),
    "withheld": _then(Play.claim, Play.seat, lambda play: play.vote(Vote.WITHHELD, 5, after=108_000), Play.finish),
    "withdrawn": _then(Play.claim, Play.seat, lambda play: play.vote(Vote.WAITING, 7), Play.withdraw, Play.finish),
    "upheld": _judged_again(Kind.RIGHT),
    "false after all": _judged_again(Kind.FALSE),
    "overlooked": _judged_again(Kind.OVERLOOKED),
    "inconclusive": _then(Play.claim, Play.seat, lambda play: play.inconclusive(1, 2), Play.finish),
    "objection dismissed": _then(_carried, Play.object, Play.seat, lambda play: play.inconclusive(3, 2), Play.finish),
}


@pytest.mark.parametrize("end", ENDS)
@pytest.mark.parametrize(("price", "fee"), [(50 * CYX + 13, 50_000), (101, 7), (10 * CYX, 2 * CYX)])
def test_every_end_pays_what_the_model_pays(end: str, price: int, fee: int) -> None:
    """A fee within the jurors' share, one beyond it, and a fine beyond a juror's stake."""
    play = Play(price, fee)
    ENDS[end](play)
    assert not play.program.contracts
