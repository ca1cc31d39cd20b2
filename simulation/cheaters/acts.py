"""What cheaters do beside running their node or their client. An act ends with the world at the latest."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

import msgspec
import trio

from ...executor.inprocess.simulated import POOL
from ...ledger.cluster.faucet import fund_purse
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...protocol.contract.accounts import State, Terms
from ...protocol.contract.instructions import Accept, Claim, Finish, Object, Start
from ...protocol.contract.statements import Kind, award_message, job_id, verdict_message
from ...protocol.envelope.envelope import seal
from ...protocol.envelope.gossip import TRADE_KINDS, check_gossip, pack, trade_topic
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.evidence.ranking import audit, terms_of
from ...protocol.limits.shared import MICRO
from ...protocol.messages.trade import Announce, Bid
from ...protocol.order import encode_order, order_hash
from ...protocol.ports.transport import GossipMessage
from ...protocol.units import MicroCyx
from ...scheduler.sale.buyer import PublishAward
from ..world.desk import simulated_wish
from ..world.world import LAMPORTS, Peer, World

TRADE_MICRO = 50 * MICRO
SYBILS = 40
LOOK_S = 1.0


def other_key(peer: Peer, number: int = 0) -> KeyPair:
    """Another key of the same owner."""
    return KeyPair(sha256(peer.key.seed + number.to_bytes(4, "big")).digest())


async def buy_from_oneself(world: World, peer: Peer) -> None:
    """Give one's own node a record: a contract between two keys of one owner, claimed and paid within seconds."""
    friend, genesis, ledger = other_key(peer), world.cluster.genesis_hash, world.ledger(peer.key)
    peer.friends.append(friend.node_id)
    fund_purse(world.cluster, friend.node_id, 2 * TRADE_MICRO, LAMPORTS)
    for number in (1, 2, 3):
        await trio.sleep(20)
        terms = Terms(
            number=number, pool=POOL, spec_hash=bytes(32), price=MicroCyx(TRADE_MICRO), fee=MicroCyx(0), units=1,
            memory_mb=1, slots=1_000, last_slot=await ledger.slot() + 150,
        )  # fmt: skip
        job, award = (
            job_id(friend.node_id, number),
            award_message(genesis, LOCAL_PROGRAM_ID, friend.node_id, peer.node_id, terms),
        )
        try:
            await ledger.submit(Start(friend.node_id, terms, friend.sign(award)))
            await ledger.submit(Claim(job, 1, False, bytes(32)))
            contract = await ledger.contract(job)
            assert contract is not None
            accepted = friend.sign(verdict_message(genesis, LOCAL_PROGRAM_ID, contract, Kind.RIGHT))
            await ledger.submit(Accept(job, 1, accepted), Finish(job))
        except CyxError as error:
            world.trace.event("cheat", f"{peer.name} cannot buy from itself: {error}")


async def object_to_all(world: World, peer: Peer) -> None:
    """Object to whatever jurors carry."""
    ledger = world.ledger(peer.key)
    while True:
        await trio.sleep(LOOK_S)
        for contract in await ledger.contracts(peer.node_id):
            if contract.state is State.CARRIED and contract.requester == peer.node_id:
                try:
                    await ledger.submit(Object(contract.job, 1))
                except CyxError as error:
                    world.trace.event("cheat", f"{peer.name} cannot object: {error}")


async def award_twice(world: World, peer: Peer) -> None:
    """Award each job to two of its bidders at once."""
    ledger = world.ledger(peer.key)
    while True:
        await trio.sleep(0.05)
        runs = peer.service.runs if peer.service is not None else []
        for sale in [run._sale for run in runs if run._sale is not None and len(run._sale._awards) == 1]:
            [raw] = sale._awards.values()
            award = audit(raw, world.cluster.genesis_hash, LOCAL_PROGRAM_ID)
            others = [(turn, bid) for turn, bid in enumerate(award.ranking) if bid.sender != award.worker]
            for turn, bid in others[:1]:
                terms = terms_of(sale.announce, bid.message, await ledger.slot())
                await sale._publish_award(PublishAward(bid.sender, turn, terms, award.ranking, "and you, too"))


async def announce_without_money(world: World, peer: Peer) -> None:
    """Announce job after job from keys that have no purse."""
    for number in range(1, 60):
        await trio.sleep(LOOK_S)
        wish = simulated_wish(world.plan, number)
        announce = Announce(
            number=number, repetition=0, sent_at_ms=peer.clock.unix_ms(), kind="train", pool=POOL,
            spec_hash=order_hash(encode_order(wish.order)), units=wish.units, work_mflop=wish.work_mflop,
            data_mb=1, state_mb=1, judged_mb=0, memory_mb=1, region="", device="", price_limit=100 * MICRO,
            fee=wish.fee, worth_micro_per_s=0, addresses=(),
        )  # fmt: skip
        await _gossip(world, peer, announce, other_key(peer, number))


async def _gossip(world: World, peer: Peer, message: Announce | Bid, key: KeyPair) -> None:
    party = peer.node or peer.service
    if party is not None:
        raw = seal(key, world.cluster.genesis_hash, message)
        await party.party.wire.transport.publish(trade_topic(POOL), pack([raw]))


def flood_bids(world: World, peer: Peer) -> Callable[[GossipMessage], None]:
    """Answer each announce with the lowest bids of SYBILS keys that have no stake, and a record that is none."""
    keys, seen, genesis = [other_key(peer, at) for at in range(SYBILS)], set[bytes](), world.cluster.genesis_hash

    async def flood(job: bytes) -> None:
        for key in keys:
            await _gossip(world, peer, Bid(job=job, price=1, starts_in_ms=0, work_ms=1_000, done=10**12, failed=0), key)

    def hear(message: GossipMessage) -> None:
        if message.topic != trade_topic(POOL):
            return
        _, records, _ = check_gossip(message.data, genesis, TRADE_KINDS, peer.clock.unix_ms(), world.opened)
        for signed in records:
            heard: msgspec.Struct = signed.message
            if isinstance(heard, Announce) and (job := job_id(signed.sender, heard.number)) not in seen:
                seen.add(job)
                world.nursery.start_soon(flood, job)

    return hear
