"""The effects that an `Auction` asks for, and its two outcomes. `sale.py` carries the effects out."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ....protocol.contract.accounts import Contract, Terms
from ....protocol.envelope.envelope import Signed
from ....protocol.messages.trade import Bid, NoBid, QueuePlace, Reason
from ....protocol.problems import Problem
from ....protocol.units import NodeId
from ...contract.events import Declined, Reached


@dataclass(frozen=True, slots=True)
class PublishAnnounce:
    """Effect: publish the job's announce."""

    repetition: int


@dataclass(frozen=True, slots=True)
class ReopenBidding:
    """Effect: ask for the bid of every node that saves at least COUNTERBID_SAVING_MIN of this effective cost."""

    cost_to_beat: int


@dataclass(frozen=True, slots=True)
class ReadPurse:
    """Effect: read a bidder's escrow account, and pass it to `on_purse`."""

    node: NodeId


@dataclass(frozen=True, slots=True)
class PublishAward:
    """Effect: publish an award. `bids` is a window of the ranking, and `turn` is the winner's index in it."""

    worker: NodeId
    turn: int
    terms: Terms
    bids: tuple[Signed[Bid], ...]
    why: str


@dataclass(frozen=True, slots=True)
class VoidAwards:
    """Effect: use up the contract number on the chain, and call `voided` once that is confirmed."""


Effect = PublishAnnounce | ReopenBidding | ReadPurse | PublishAward | VoidAwards | Reached | Declined


@dataclass(frozen=True, slots=True)
class Sold:
    """The outcome of an auction whose winner has started the contract."""

    contract: Contract
    award: bytes  # The signed Award, which `ranking.audit` can verify on its own.
    transaction: str = ""  # The start transaction, as reported by the worker.
    queue_place: QueuePlace | None = None  # Set if the contract has started in the worker's queue.


@dataclass(frozen=True, slots=True)
class Unsold:
    """The outcome of an auction without a contract. All awards are void, and nothing was paid."""

    cause: str
    reasons: Mapping[NodeId, Reason] = field(default_factory=dict, compare=False)  # Each declining node's reason.
    fix: str = ""
    is_overtaken: bool = False  # So many later jobs have started that the chain no longer takes its number.
    busy_declines: tuple[NoBid, ...] = field(default=(), compare=False)  # Those of the busy or paused nodes.
    cause_codes: tuple[str, ...] = field(default=(), compare=False)

    @property
    def problem(self) -> Problem:
        return Problem.with_fix(self.cause, self.fix, *self.cause_codes)

    @property
    def why(self) -> str:
        """The cause and the fix as one message."""
        return self.problem.text
