"""The kinds of cheaters, from which a plan chooses (`--cheat NAME`), and who of a world is one: drawn from the seed.

A cheater asks what others ask, so that what it earns can be held against honest work.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import cast

import trio

from ...executor.inprocess.hash_chain import HONEST, Misbehavior
from ...executor.inprocess.simulated import Says, fixed_verdict
from ...protocol.contract.instructions import Claim, Instruction
from ...protocol.errors import LocalError
from ...protocol.ports.compute import ClaimStatus, Finding, JudgingTask
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.transport import GossipMessage, Transport
from ...scheduler.buyer.request import JobRequest
from ...scheduler.node import Ports
from ...scheduler.wire.protocols import CANCEL, CLAIM_FILE, PROGRESS, SHOW, SUMMONS, UPDATE
from ...scheduler.wire.wire import DATA
from ..plan import TOKEN_CHEATS, Plan
from ..world.world import Peer, World
from . import actions as acts
from . import orders
from .overcharging import deliver_unpadded
from .ports import CheatingTransport, MuteLedger, Obstruction

JUMP_DELAY = 20  # right steps before a delayed jump


async def look_for_ever(task: JudgingTask) -> Finding:
    """Give signs of life, and never an answer."""
    await trio.sleep_forever()
    raise AssertionError("unreachable")


class DelayedJump(Misbehavior):
    """Some right steps, and only then the jump to a dead state."""

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        return (Misbehavior(jumps=True) if unit > JUMP_DELAY else HONEST).next_to(weights, order, unit)


@dataclass(frozen=True, slots=True)
class Cheat:
    """One kind, by what differs from an honest node or buyer."""

    lies: Misbehavior = HONEST
    says: Says | None = None
    colludes: bool = False  # it approves the claims of its own kind unseen
    pads: bool = False
    buys: bool = False
    order: Callable[[JobRequest], JobRequest] | None = None
    network: Obstruction = Obstruction()  # noqa: RUF009 - frozen
    mute: tuple[type[Instruction], ...] = ()
    ports: Callable[[Ports], Ports] = lambda ports: ports
    act: Callable[[World, Peer], Awaitable[None]] | None = None
    ears: Callable[[World, Peer], Callable[[GossipMessage], None]] | None = None


INVENTED = Misbehavior(false_share=1.0, costs=0.0)
CHEATS: dict[str, Cheat] = {
    # workers
    "faker": Cheat(Misbehavior(false_share=0.5, costs=0.5)),
    "nibbler": Cheat(Misbehavior(false_share=0.05, costs=0.95)),
    "jumper": Cheat(Misbehavior(jumps=True, costs=0.01)),
    "delayed-jumper": Cheat(DelayedJump(costs=0.04)),
    "cheap-arithmetic": Cheat(Misbehavior(false_share=1.0, costs=0.4)),
    "rubbish": Cheat(replace(INVENTED, other_result=True)),
    "hider": Cheat(Misbehavior(false_share=0.5, costs=0.5, hides=lambda leaf: leaf % 2 == 1)),
    "withholder": Cheat(INVENTED, network=Obstruction(deaf_to=(SHOW,))),
    "staller": Cheat(INVENTED, network=Obstruction(stalls=(SHOW,))),
    "colluder": Cheat(INVENTED, colludes=True),
    "overcharger": Cheat(pads=True, ports=deliver_unpadded),
    "padder": Cheat(pads=True),
    "deserter": Cheat(replace(INVENTED, quits=1)),
    "quitter": Cheat(act=acts.close_at_once),
    "absentee": Cheat(mute=(Claim,)),
    "silent-worker": Cheat(network=Obstruction(deaf_to=(CANCEL,), unsent=(PROGRESS, UPDATE))),
    "hoarder": Cheat(network=Obstruction(withholds=(DATA, CLAIM_FILE))),
    "self-dealer": Cheat(act=acts.buy_from_oneself),
    "jury-blocker": Cheat(network=Obstruction(stalls=(SHOW,)), act=acts.occupy_jurors),
    # jurors
    "blind-juror": Cheat(says=fixed_verdict(ClaimStatus.VALID)),
    "false-accuser": Cheat(says=fixed_verdict(ClaimStatus.INVALID)),
    "silent-juror": Cheat(network=Obstruction(deaf_to=(SUMMONS,))),
    "endless-juror": Cheat(says=look_for_ever),
    # buyers
    "trapper": Cheat(buys=True, order=orders.set_trap),
    "fee-inflater": Cheat(buys=True, order=orders.inflate_fee),
    "memory-inflater": Cheat(buys=True, order=orders.inflate_memory),
    "early-closer": Cheat(buys=True, act=acts.close_under_claims),
    "canceller": Cheat(buys=True, act=acts.cancel_at_once),
    "starver": Cheat(buys=True, network=Obstruction(deaf_to=(DATA,))),
    "understater": Cheat(buys=True, order=orders.understate),
    "saboteur": Cheat(buys=True, order=orders.sabotage),
    "two-faced": Cheat(buys=True, act=acts.award_twice),
    "penniless": Cheat(buys=True, act=acts.announce_without_money),
    # anyone
    "bid-flooder": Cheat(ears=acts.flood_bids),
}


def check_cheats(names: tuple[str, ...]) -> None:
    """LocalError for a cheat that nobody knows."""
    for name in names:
        if name not in CHEATS:
            raise LocalError(f"unknown cheating strategy {name!r}", field="cheat", fix=f"one of {', '.join(CHEATS)}")


def drawn(plan: Plan, count: int, *, buys: bool) -> dict[int, str]:
    """Which of `count` nodes or buyers cheat, and how: a pure function of the plan."""
    names = [name for name in plan.cheats or CHEATS if CHEATS[name].buys == buys]
    names = [name for name in names if plan.prompt_share or name not in TOKEN_CHEATS]
    if not names:
        return {}
    rng = Random(f"{plan.seed}/cheaters/{buys}")
    chosen = sorted(rng.sample(range(count), min(count, round(count * plan.cheaters))))
    first = rng.randrange(99)
    return {one: names[(first + at) % len(names)] for at, one in enumerate(chosen)}


def recruit(world: World) -> None:
    """Turn the plan's share of nodes and buyers into cheaters."""
    for peers, buys in ((world.peers, False), (world.requesters, True)):
        for number, name in drawn(world.plan, len(peers), buys=buys).items():
            corrupt(world, peers[number], name)


def corrupt(world: World, peer: Peer, name: str) -> None:
    """Before the peer's first life."""
    cheat = CHEATS[name]
    buyers = frozenset(one.node_id for one in world.requesters)
    overhear = cheat.ears(world, peer) if cheat.ears is not None else lambda message: None

    def dress(ports: Ports) -> Ports:
        transport = cast(Transport, CheatingTransport(ports.transport, cheat.network, buyers, overhear))
        ledger = cast(Ledger, MuteLedger(ports.ledger, cheat.mute))
        return cheat.ports(replace(ports, transport=transport, ledger=ledger))

    peer.cheat, peer.pads, peer.dress, peer.edit_request = name, cheat.pads, dress, cheat.order or peer.edit_request
    peer.compute.lies = cheat.lies
    peer.compute.says = cheat.says
    peer.compute.is_ally = partial(_is_claimed_by, world, name) if cheat.colludes else None
    peer.act = partial(cheat.act, world, peer) if cheat.act is not None else None


async def _is_claimed_by(world: World, cheat: str, task: JudgingTask) -> bool:
    runs = (run for peer in world.peers if peer.cheat == cheat and peer.node for run in peer.node.worker.runs.values())
    return any(run.contract.claim is not None and run.contract.claim.seed == task.seed for run in runs)
