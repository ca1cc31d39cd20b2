"""Claims of real worker processes, as a juror is told of them."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from cyxnode.protocol.contract.accounts import Contract, State, Terms
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.messages.deal import ClaimFile
from cyxnode.protocol.order import order_hash
from cyxnode.protocol.ports.compute import Order, Show, WorkDone, WorkSession
from cyxnode.protocol.tree import Part, ShownState
from cyxnode.protocol.units import JobId, MicroCyx, NodeId


def claimed(order: Order, done: WorkDone) -> tuple[ClaimFile, Contract]:
    """What a worker says on the chain, and the contract with jurors drawn."""
    claim = ClaimFile(
        spec_hash=order_hash(order.encoded), units=done.units, charged=done.units, root=done.root, losses=done.losses,
        result=cid_of(done.result), result_bytes=len(done.result), ended=done.ended,
        reference_entries=done.reference_entries,
    )  # fmt: skip
    terms = Terms(1, bytes(32), claim.spec_hash, MicroCyx(1), MicroCyx(1), 24, 1, 1, 1)
    contract = Contract(
        job=JobId(b"j" * 32), requester=NodeId(b"r" * 32), worker=NodeId(b"w" * 32), terms=terms, state=State.CLAIMED,
        since=0, units=done.units, fault=done.fault, digest=bytes(32), draw=1, noted_slot=1, roll_length=7,
        seed=b"s" * 32, step=0, bond=MicroCyx(0), jury=(), right=(), decided=(),
    )  # fmt: skip
    return claim, contract


def shown_by(work: WorkSession) -> Show:
    """Without a network between them."""

    async def show(leaf: int, parts: Collection[Part], slices: bytes = b"") -> ShownState:
        proven = {part: await work.show(leaf, part, slices) for part in parts}
        one = next(iter(proven.values()))
        return replace(one, parts={part: each.parts[part] for part, each in proven.items()})

    return show
