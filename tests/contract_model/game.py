"""Games in which everybody signs, sends and repeats whatever comes to mind."""

from __future__ import annotations

import random
from collections.abc import Sequence

from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, Terms, Vote
from cyxnode.protocol.contract.draw import needed
from cyxnode.protocol.contract.statements import Kind, award_message, pool_id, verdict_message
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import Lamports, MicroCyx

from .chain import CONFIG, CYX
from .program import Program, Refused, money_is_sound

POOLS = (pool_id("float32"), pool_id("text"))
HOUR = 9_000


class Game:
    """One chain and those who play on it."""

    def __init__(self, seed: int, program: Program | None = None) -> None:
        self.dice, self.program = random.Random(seed), program or Program(CONFIG)
        self.keys = [KeyPair(bytes([seed % 256, at]) * 16) for at in range(self.dice.choice((6, 9, 14)))]
        self.awards: list[tuple[KeyPair, ix.Start]] = []
        self.vault = 900 * CYX * len(self.keys)
        self.once: list[object] = []
        self.juries_split = seed % 2 == 0  # in the other games more claims live to be carried and objected to
        self.jurors_vote = seed % 3 == 1
        for key in self.keys:
            checks = [ix.CheckIn(pool, 1) for pool in POOLS]
            self.execute(key, [ix.Deposit(MicroCyx(900 * CYX), Lamports(0)), ix.Stake(300 * CYX), *checks])

    def execute(self, sender: KeyPair, moves: Sequence[ix.Instruction]) -> None:
        """One transaction. Raises Refused."""
        self.program.execute(sender.node_id, moves)

    def award(self) -> None:
        buyer, worker, dice = *self.dice.choices(self.keys, k=2), self.dice
        price, fee = dice.choice((0, 7, dice.randrange(90 * CYX))), dice.choice((0, 76_000, 700_000))
        terms = Terms(
            number=dice.randrange(1, 90),
            pool=dice.choice(POOLS),
            spec_hash=b"s" * 32,
            price=MicroCyx(price),
            fee=MicroCyx(fee),
            units=dice.choice((1, 7, 1000)),
            memory_mb=1,
            slots=dice.randrange(1, 20 * HOUR),
            last_slot=self.program.now + 99,
        )
        signed = buyer.sign(
            award_message(self.program.config.genesis, self.program.program, buyer.node_id, worker.node_id, terms)
        )
        self.awards.append((worker, ix.Start(buyer.node_id, terms, signed)))

    def key_of(self, node: bytes) -> KeyPair:
        return next(key for key in self.keys if key.node_id == node)

    def about(self, contract: Contract) -> tuple[KeyPair, ix.Instruction]:
        """A move of somebody's in a contract that runs."""
        dice, job, program = self.dice, contract.job, self.program
        sender = self.key_of(dice.choice((contract.worker, contract.requester)))
        units = dice.choice((contract.terms.units, dice.randrange(contract.terms.units + 1)))
        kind = dice.choice((Kind.RIGHT, Kind.RIGHT, Kind.FALSE, Kind.OVERLOOKED))
        message = verdict_message(self.program.config.genesis, program.program, contract, kind)
        jurors = [self.key_of(juror) for juror in contract.jury[: dice.choice((2, 3, 3, 3, 4, 5, 5, 5, 7))]]
        accepted = verdict_message(self.program.config.genesis, program.program, contract, Kind.RIGHT, units=1)
        judged = ix.Judge(job, kind, tuple((juror.node_id, juror.sign(message)) for juror in jurors))
        moves: list[ix.Instruction] = [ix.Claim(job, units, dice.random() < 0.1, b"f" * 32), ix.Seat(job), judged] * 3
        few = tuple((juror.node_id, juror.sign(message)) for juror in jurors[: dice.choice((1, 2, 6))])
        moves += [ix.Object(job, 1)] * 3 + [ix.Object(job, 1, few), ix.Redraw(job), ix.Finish(job)]
        moves += [ix.Accept(job, dice.choice((1, units)), self.key_of(contract.requester).sign(accepted))]
        if self.juries_split:
            moves += [self.split(contract)] * 4
        if self.jurors_vote and contract.jury and dice.random() < 0.7:
            return self.voted(contract)
        return sender, dice.choice(moves)

    def voted(self, contract):
        """Mostly a juror's vote, else what parties do about votes."""
        dice, job = self.dice, contract.job
        if dice.random() < 0.8:
            vote = dice.choice((*Vote, Vote.WITHHELD, Vote.WITHHELD, Vote.INVALID, Vote.INVALID, Vote.INVALID))
            return self.key_of(dice.choice((*contract.jury, contract.worker))), ix.CastVote(job, vote)
        evict = ix.Evict(job, dice.randrange(len(self.keys) + 1))
        sender = self.key_of(dice.choice((contract.worker, contract.requester)))
        return sender, dice.choice((evict, evict, evict, ix.Redraw(job), ix.Redraw(job), ix.WithdrawClaim(job)))

    def split(self, contract: Contract) -> ix.JudgeInconclusive:
        """Some jurors sign INCONCLUSIVE, or none, and others RIGHT; mostly as many together as it takes."""
        count = needed(len(contract.jury), contract.draw, right=True) + self.dice.choice((0, 0, 0, 0, 0, 0, 1, -1))
        jurors = [self.key_of(juror) for juror in contract.jury[:count]]
        doubting, network = self.dice.randrange(len(jurors) + 1), (self.program.config.genesis, self.program.program)
        signed = [
            tuple((juror.node_id, juror.sign(verdict_message(*network, contract, kind))) for juror in some)
            for kind, some in ((Kind.INCONCLUSIVE, jurors[:doubting]), (Kind.RIGHT, jurors[doubting:]))
        ]
        return ix.JudgeInconclusive(contract.job, *signed)

    def turn(self) -> str:
        """One move; returns what it was, or nothing if it was refused."""
        dice, program = self.dice, self.program
        program.now += dice.choice((0, 1, 1, 2, 30)) if dice.random() < 0.99 else dice.choice((600, 4_500, 13 * HOUR))
        self.award()
        contract = dice.choice([*program.contracts.values(), None])
        sender, move = dice.choice(self.awards[-3:])
        if contract is not None and dice.random() < 0.96:
            sender, move = self.about(contract)
        elif dice.random() < 0.5:
            sender = dice.choice(self.keys)
            move = dice.choice(
                (ix.Stake(dice.randrange(-90, 90) * CYX), ix.CheckIn(dice.choice(POOLS), dice.randrange(3)))
            )
        before = repr(program)
        try:
            self.execute(sender, [move])
        except Refused:
            assert repr(program) == before
            return ""
        money_is_sound(program, self.vault)
        if isinstance(move, ix.Start):
            self.once.append((move.requester, move.terms.number))
        if isinstance(move, ix.Judge) and contract is not None:
            self.once.append((contract.job, contract.draw, move.kind))
        return type(move).__name__

    def end(self) -> None:
        """Long after, anybody can finish every contract."""
        self.program.now += 99 * 24 * HOUR
        for job in list(self.program.contracts):
            self.execute(self.keys[0], [ix.Finish(job)])
        money_is_sound(self.program, self.vault)
        assert len(set(self.once)) == len(self.once), "an award or a verdict counted twice"
