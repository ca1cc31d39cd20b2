"""The cheating strategies (`--cheat NAME`), and the seeded choice of the peers that use them.

Cheaters charge the same rates as honest nodes, so that their profits are comparable.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import cast

import trio

from ...executor.inprocess.hash_chain import HONEST, Misbehavior
from ...executor.inprocess.simulated import VerdictOverride, fixed_verdict
from ...protocol.contract.instructions import Claim, Instruction
from ...protocol.errors import LocalError
from ...protocol.limits.trade import COUNTERBID_SAVING_MIN, FIRST_ASKED
from ...protocol.ports.compute import ClaimStatus, Finding, JudgingTask
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.transport import GossipMessage, Transport
from ...scheduler.buyer.request import JobRequest
from ...scheduler.node import Ports
from ...scheduler.wire.protocols import CANCEL, CLAIM_FILE, PROGRESS, SHOW, SUMMONS, UPDATE
from ...scheduler.wire.wire import DATA
from ..plan import TOKEN_CHEATS, Plan, machine
from ..world.world import Peer, World, stake_of
from . import actions, orders
from .bidders import FALSE_BIDDERS, bid_last
from .overcharging import deliver_unpadded
from .ports import CheatingTransport, FilteringLedger, Obstruction
from .redrawing import EverySecondStep, RedrawingLedger

JUMP_DELAY = 20
"""The number of correct steps that a DelayedJump computes first."""


async def verify_forever(task: JudgingTask) -> Finding:
    """Never finish a verification, so that the juror sends keepalives but no verdict."""
    await trio.sleep_forever()
    raise AssertionError("unreachable")


class DelayedJump(Misbehavior):
    """Computes JUMP_DELAY correct steps, and then jumps to a state in which the gradient is zero."""

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        return (Misbehavior(jumps=True) if unit > JUMP_DELAY else HONEST).next_to(weights, order, unit)


@dataclass(frozen=True, slots=True)
class Cheat:
    """A cheating strategy, described by how it differs from an honest node or buyer."""

    lies: Misbehavior = HONEST
    says: VerdictOverride | None = None
    colludes: bool = False  # Approves the claims of peers with the same strategy without verifying them.
    pads: bool = False
    redraws: bool = False  # Tries to escape unlucky draws. On a private network its home runs a second node.
    buys: bool = False
    order: Callable[[JobRequest], JobRequest] | None = None
    network: Obstruction = Obstruction()  # noqa: RUF009 - frozen
    blocked_instructions: tuple[type[Instruction], ...] = ()
    ports: Callable[[Ports], Ports] = lambda ports: ports
    act: Callable[[World, Peer], Awaitable[None]] | None = None
    gossip_listener: Callable[[World, Peer], Callable[[GossipMessage], None]] | None = None


INVENTED = Misbehavior(false_share=1.0, costs=0.0)
BIDDER_CHEATS: dict[str, Cheat] = {
    **{name: Cheat(act=strategy.act) for name, strategy in FALSE_BIDDERS.items()},
    "last-bidder": Cheat(gossip_listener=bid_last),
    "undercutter": Cheat(gossip_listener=partial(bid_last, saving=COUNTERBID_SAVING_MIN)),
}
"""The strategies against counterbids, which exist only in an open pool of more than FIRST_ASKED nodes."""
CHEATS: dict[str, Cheat] = {
    # workers
    "faker": Cheat(Misbehavior(false_share=0.5, costs=0.5)),
    "redrawer": Cheat(EverySecondStep(costs=0.5), redraws=True),
    "nibbler": Cheat(Misbehavior(false_share=0.05, costs=0.95)),
    "jumper": Cheat(Misbehavior(jumps=True, costs=0.01)),
    "delayed-jumper": Cheat(DelayedJump(costs=0.04)),
    "cheap-arithmetic": Cheat(Misbehavior(false_share=1.0, costs=0.4)),
    "rubbish": Cheat(replace(INVENTED, other_result=True)),
    "hider": Cheat(Misbehavior(false_share=0.5, costs=0.5, hides=lambda leaf: leaf % 2 == 1)),
    "withholder": Cheat(INVENTED, network=Obstruction(ignores=(SHOW,))),
    "staller": Cheat(INVENTED, network=Obstruction(stalls=(SHOW,))),
    "colluder": Cheat(INVENTED, colludes=True),
    "overcharger": Cheat(pads=True, ports=deliver_unpadded),
    "padder": Cheat(pads=True),
    "deserter": Cheat(replace(INVENTED, quits=1)),
    "quitter": Cheat(act=actions.close_immediately),
    "absentee": Cheat(blocked_instructions=(Claim,)),
    "silent-worker": Cheat(network=Obstruction(ignores=(CANCEL,), unsent=(PROGRESS, UPDATE))),
    "hoarder": Cheat(network=Obstruction(withholds=(DATA, CLAIM_FILE))),
    "self-dealer": Cheat(act=actions.buy_from_oneself),
    "jury-blocker": Cheat(network=Obstruction(stalls=(SHOW,)), act=actions.occupy_jurors),
    # jurors
    "blind-juror": Cheat(says=fixed_verdict(ClaimStatus.VALID)),
    "false-accuser": Cheat(says=fixed_verdict(ClaimStatus.INVALID)),
    "silent-juror": Cheat(network=Obstruction(ignores=(SUMMONS,))),
    "endless-juror": Cheat(says=verify_forever),
    # buyers
    "trapper": Cheat(buys=True, order=orders.set_trap),
    "fee-inflater": Cheat(buys=True, order=orders.inflate_fee),
    "memory-inflater": Cheat(buys=True, order=orders.inflate_memory),
    "early-closer": Cheat(buys=True, act=actions.close_under_claims),
    "canceller": Cheat(buys=True, act=actions.cancel_immediately),
    "starver": Cheat(buys=True, order=orders.withhold_data, network=Obstruction(ignores=(DATA,))),
    "understater": Cheat(buys=True, order=orders.understate),
    "saboteur": Cheat(buys=True, order=orders.sabotage),
    "two-faced": Cheat(buys=True, act=actions.award_twice),
    "penniless": Cheat(buys=True, act=actions.announce_without_money),
    # anyone
    "bid-flooder": Cheat(gossip_listener=actions.flood_bids),
    **BIDDER_CHEATS,
}
WORKER_CHEATS = tuple(name for name, cheat in CHEATS.items() if not cheat.buys and "juror" not in name)
"""The strategies that may raise a node's pay for work. A false accuser does so if it drives rivals away."""


def check_cheats(names: tuple[str, ...]) -> None:
    """Raise LocalError if any name is not a known cheating strategy."""
    for name in names:
        if name not in CHEATS:
            raise LocalError(f"unknown cheating strategy {name!r}", field="cheat", fix=f"one of {', '.join(CHEATS)}")


def drawn(plan: Plan, count: int, *, buys: bool) -> dict[int, str]:
    """Choose the cheaters among `count` nodes or buyers, and return their strategies by index.

    The choice is a pure function of the plan.
    """
    names = [name for name in plan.cheats or CHEATS if CHEATS[name].buys == buys]
    names = [name for name in names if plan.prompt_share or name not in TOKEN_CHEATS]
    if not plan.cheats and (plan.private or plan.peers <= FIRST_ASKED):
        names = [name for name in names if name not in BIDDER_CHEATS]
    if not names:
        return {}
    rng = Random(f"{plan.seed}/cheaters/{buys}")
    indices = sorted(rng.sample(range(count), min(count, round(count * plan.cheaters))))
    offset = rng.randrange(99)
    return {index: names[(offset + position) % len(names)] for position, index in enumerate(indices)}


def recruit(world: World) -> None:
    """Turn the plan's share of nodes and buyers into cheaters."""
    for peers, buys in ((world.peers, False), (world.requesters, True)):
        for number, name in drawn(world.plan, len(peers), buys=buys).items():
            corrupt(world, peers[number], name)
            if CHEATS[name].redraws and world.plan.private:
                home = peers[number].home
                hardware = machine(world.plan, number)
                peers.append(world.new_peer(f"{home}-second", hardware, micro_cyx=stake_of(hardware), home=home))
                corrupt(world, peers[-1], name)


def corrupt(world: World, peer: Peer, name: str) -> None:
    """Apply the named cheating strategy to a peer that has not been started yet."""
    cheat = CHEATS[name]
    buyers = frozenset(buyer.node_id for buyer in world.requesters)
    on_gossip = cheat.gossip_listener(world, peer) if cheat.gossip_listener is not None else lambda message: None

    def wrap_ports(ports: Ports) -> Ports:
        transport = cast(Transport, CheatingTransport(ports.transport, cheat.network, buyers, on_gossip))
        ledger = cast(Ledger, FilteringLedger(ports.ledger, cheat.blocked_instructions))
        if cheat.redraws:
            ledger = cast(Ledger, RedrawingLedger(world, peer, ledger))
        return cheat.ports(replace(ports, transport=transport, ledger=ledger))

    peer.cheat = name
    peer.judges_honestly = cheat.says is None and not cheat.colludes
    peer.pads = cheat.pads
    peer.wrap_ports = wrap_ports
    peer.edit_request = cheat.order or peer.edit_request
    peer.compute.lies = cheat.lies
    peer.compute.says = cheat.says
    peer.compute.is_ally = partial(_is_claimed_by, world, name) if cheat.colludes else None
    peer.act = partial(cheat.act, world, peer) if cheat.act is not None else None


async def _is_claimed_by(world: World, cheat: str, task: JudgingTask) -> bool:
    runs = (run for peer in world.peers if peer.cheat == cheat and peer.node for run in peer.node.worker.runs.values())
    return any(run.contract.claim is not None and run.contract.claim.seed == task.seed for run in runs)
