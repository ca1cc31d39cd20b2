"""Background tasks that cheaters run next to their node or client. They are cancelled when the simulation ends."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, suppress
from hashlib import sha256

import msgspec
import trio

from ...executor.inprocess.hash_chain import STATE_BYTES
from ...executor.inprocess.simulated import POOL, simulated_order
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...ledger.local.faucet import fund_purse
from ...protocol.contract.accounts import Contract, Terms
from ...protocol.contract.instructions import Claim, Close, Instruction, Notice, Start
from ...protocol.contract.statements import award_message, job_id
from ...protocol.envelope.envelope import seal
from ...protocol.envelope.gossip import TRADE_KINDS, check_gossip, pack, trade_topic
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainRejected, CyxError
from ...protocol.evidence.ranking import audit, terms_of
from ...protocol.limits.shared import MICRO
from ...protocol.messages.trade import Announce, Bid
from ...protocol.order import encode_order, order_hash
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.transport import GossipMessage
from ...protocol.units import MicroCyx
from ...scheduler.buyer.auction.effects import PublishAward
from ...scheduler.buyer.request import JobRequest, OrderSize
from ..plan import MFLOP_PER_STEP
from ..world.buyers import simulated_request
from ..world.world import LAMPORTS, Peer, World, waits_of

TRADE_MICRO = 50 * MICRO
SYBILS = 40
POLL_INTERVAL_S = 1.0


def other_key(peer: Peer, number: int = 0) -> KeyPair:
    """Derive an additional key that belongs to the owner of `peer`."""
    return KeyPair(sha256(peer.key.seed + number.to_bytes(4, "big")).digest())


async def buy_from_oneself(world: World, peer: Peer) -> None:
    """Try to inflate a node's track record with contracts from its owner's second key, each claimed immediately."""
    accomplice = other_key(peer)
    network = (world.cluster.genesis_hash, LOCAL_PROGRAM_ID)
    ledger = world.ledger(peer.key)
    peer.other_keys.append(accomplice.node_id)
    fund_purse(world.cluster, accomplice.node_id, 3 * TRADE_MICRO, LAMPORTS)
    for number in (1, 2, 3):
        terms = Terms(
            number=number,
            pool=POOL,
            spec_hash=bytes(32),
            price=MicroCyx(TRADE_MICRO),
            fee=MicroCyx(0),
            units=1,
            instalment=1,
            memory_mb=1,
            min_jury=0,
            judging_slots=waits_of(world.plan).judging * 2,
            last_slot=await ledger.slot() + 150,
            work_price=MicroCyx(TRADE_MICRO),
            work_slots=1,
            judged_mflop=0,
            fetch_mb=0,
        )
        job = job_id(accomplice.node_id, number)
        award = award_message(*network, accomplice.node_id, peer.node_id, terms)
        await ledger.submit(Start(accomplice.node_id, terms, accomplice.sign(award)))
        await _try_submit(ledger, Claim(job, 1, 1, sha256(job).digest()))
        await _try_submit(ledger, Close(job))
        await trio.sleep(20)


async def _try_submit(ledger: Ledger, *instructions: Instruction) -> None:
    with suppress(ChainRejected):
        await ledger.submit(*instructions)


async def _open_contracts(world: World, peer: Peer) -> AsyncGenerator[Contract, None]:
    """Poll the chain forever, and yield the peer's open contracts on every poll."""
    while True:
        await trio.sleep(POLL_INTERVAL_S)
        for contract in await world.ledger(peer.key).contracts(peer.node_id):
            if not contract.closed:
                yield contract


async def close_immediately(world: World, peer: Peer) -> None:
    """Close every contract as soon as it starts, without doing the work."""
    async with aclosing(_open_contracts(world, peer)) as contracts:
        async for contract in contracts:
            await _try_submit(world.ledger(peer.key), Close(contract.job))


async def close_under_claims(world: World, peer: Peer) -> None:
    """Give notice as soon as work is claimed, and try to close the contract before the jurors have approved it."""
    async with aclosing(_open_contracts(world, peer)) as contracts:
        async for contract in contracts:
            if contract.claim is not None:
                await _try_submit(world.ledger(peer.key), (Close if contract.notice_slot else Notice)(contract.job))


async def cancel_immediately(world: World, peer: Peer) -> None:
    """Cancel every job as soon as a worker has started its contract."""
    async with aclosing(_open_contracts(world, peer)) as contracts:
        async for contract in contracts:
            if not contract.notice_slot and peer.service is not None:
                await peer.service.cancel()


async def occupy_jurors(world: World, peer: Peer) -> None:
    """Order a tiny job from the cheater's own node, which summons the whole jury and then keeps it waiting."""
    accomplice = world.new_peer(f"friend of {peer.name}", micro_cyx=TRADE_MICRO)
    peer.other_keys.append(accomplice.node_id)
    await world.open_requester(accomplice, lambda event: None)
    assert accomplice.service is not None
    order, blobs = simulated_order(8, secret=accomplice.key.seed)
    peer.compute.decoys.add(encode_order(order))
    request = JobRequest(order, OrderSize(work_mflop=8 * MFLOP_PER_STEP, state_bytes=STATE_BYTES), blobs=blobs)
    with suppress(CyxError):
        await accomplice.service.set_decoy(request, peer.node_id)


async def award_twice(world: World, peer: Peer) -> None:
    """Award each job to two of its bidders at the same time."""
    ledger = world.ledger(peer.key)
    while True:
        await trio.sleep(0.05 if peer.service is not None and peer.service.runs else POLL_INTERVAL_S / 4)
        runs = peer.service.runs if peer.service is not None else []
        sales = [run.seller.sale for run in runs]
        for sale in [candidate for candidate in sales if candidate is not None and len(candidate._awards) == 1]:
            [(raw, _)] = sale._awards.values()
            award = audit(raw, world.cluster.genesis_hash, LOCAL_PROGRAM_ID)
            losing_bids = [(turn, bid) for turn, bid in enumerate(award.ranking) if bid.sender != award.worker]
            for turn, bid in losing_bids[:1]:
                terms = terms_of(sale.announce, bid.message, await ledger.slot())
                await sale._publish_award(PublishAward(bid.sender, turn, terms, award.ranking, "and you, too"))


async def announce_without_money(world: World, peer: Peer) -> None:
    """Announce a series of jobs from keys that have no escrow balance."""
    assert peer.service is not None
    addresses = tuple(peer.service.party.wire.transport.addresses())
    for number in range(1, 60):
        await trio.sleep(POLL_INTERVAL_S)
        request = simulated_request(world.plan, number)
        announce = Announce(
            number=number,
            repetition=0,
            sent_at_ms=peer.clock.unix_ms(),
            kind="train",
            pool=POOL,
            spec_hash=order_hash(encode_order(request.order)),
            units=request.units,
            work_mflop=request.size.work_mflop,
            data_mb=1,
            state_mb=1,
            judged_mb=0,
            memory_mb=1,
            region="",
            device="",
            price_limit=100 * MICRO,
            cost_limit=200 * MICRO,
            juror_memory_mb=1,
            min_jury=request.terms.min_jury,
            instalment_s=request.terms.instalment_s,
            judging_slots=waits_of(world.plan).judging,
            worth_micro_per_s=0,
            addresses=addresses,
        )
        await _gossip(world, peer, announce, other_key(peer, number))


async def _gossip(world: World, peer: Peer, message: Announce | Bid, key: KeyPair) -> None:
    party = peer.node or peer.service
    if party is not None:
        raw = seal(key, world.cluster.genesis_hash, message)
        await party.party.wire.transport.publish(trade_topic(POOL), pack([raw]))


def flood_bids(world: World, peer: Peer) -> Callable[[GossipMessage], None]:
    """Return a gossip listener that answers each announce with minimal bids from SYBILS unstaked keys.

    Each bid claims an invented track record.
    """
    keys = [other_key(peer, index) for index in range(SYBILS)]
    seen = set[bytes]()
    genesis = world.cluster.genesis_hash

    async def flood(job: bytes) -> None:
        for key in keys:
            await _gossip(world, peer, Bid(job=job, price=1, starts_in_ms=0, work_ms=1_000, done=10**12, failed=0), key)

    def on_gossip(message: GossipMessage) -> None:
        if message.topic != trade_topic(POOL):
            return
        _, records, _ = check_gossip(message.data, genesis, TRADE_KINDS, peer.clock.unix_ms(), world.opened.open_bundle)
        for signed in records:
            payload: msgspec.Struct = signed.message
            if isinstance(payload, Announce) and (job := job_id(signed.sender, payload.number)) not in seen:
                seen.add(job)
                world.nursery.start_soon(flood, job)

    return on_gossip
