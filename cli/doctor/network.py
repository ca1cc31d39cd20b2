"""What `cyxnode doctor` asks of the chain and of peers: RPC, genesis, clock, wallet, bootstrap nodes.

The chain is any `HistoryRpc`, the network any `Transport`: the checks run in simulated worlds as they do on real ones.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from statistics import median

import msgspec
import trio

from ... import __version__
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.rpc import HistoryRpc
from ...protocol.causes import shortened
from ...protocol.envelope.envelope import PROTOCOL_VERSION, Signed, open_any, open_as, seal
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS, CLOCK_SKEW_MS
from ...protocol.messages.presence import Capability, PeersAnswer, PeersRequest
from ...protocol.ports.machine import Clock
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId, base58, format_cyx, format_sol
from ...scheduler.peers.versions import upgrade_advice, version_behind
from ...scheduler.wire.wire import PEERS
from ..limits import RPC_SLOW_S
from .checkup import CheckResult, failure, fine, warning
from .split import one_network

LAMPORTS_LOW = 10_000_000  # some hundred settlements' fees
_DIAL_S = 8.0

OpenRpc = Callable[[], AbstractAsyncContextManager[HistoryRpc]]
OpenTransport = Callable[[KeyPair], AbstractAsyncContextManager[Transport]]


@dataclass(frozen=True, slots=True)
class ChainChecks:
    """The questions to one chain. `node` is whose wallet is looked at, None while there is no key."""

    open_rpc: OpenRpc
    program: bytes
    clock: Clock
    node: NodeId | None

    async def rpc(self) -> Sequence[CheckResult]:
        """Whether and how quickly it answers."""
        async with self.open_rpc() as rpc:
            await rpc.time()
            begun = trio.current_time()
            now = await rpc.time()
            took_s = trio.current_time() - begun
        text = f"slot {now.slot}, answered in {took_s * 1000:.0f} ms"
        if took_s > RPC_SLOW_S:
            return [warning(text, "choose an RPC server that is nearer or less busy: --rpc URL")]
        return [fine(text)]

    async def genesis(self) -> Sequence[CheckResult]:
        """Whether the program was set up for this very cluster."""
        async with self.open_rpc() as rpc:
            config = await LedgerClient(rpc, KeyPair.generate(), self.program).config()
            found = await rpc.genesis_hash()
        if found != config.genesis:
            text = f"the program was set up for genesis {base58(config.genesis)}, the cluster's is {base58(found)}"
            return [failure(text, "give the --rpc and the --program of the same network")]
        return [fine(f"genesis {base58(found)} matches the escrow program")]

    async def time(self) -> Sequence[CheckResult]:
        """This machine's clock beside the chain's, which counts seconds and may lag by a few."""
        async with self.open_rpc() as rpc:
            chain_ms = (await rpc.time()).unix_s * 1000
        return [_skew(self.clock.unix_ms() - chain_ms, "the chain's")]

    async def wallet(self) -> Sequence[CheckResult]:
        """Money for fees and stake, and how the node stands."""
        if self.node is None:
            return [warning("there is no node key yet, so no wallet", "`cyxnode up` creates one; a buyer needs none")]
        async with self.open_rpc() as rpc:
            ledger = LedgerClient(rpc, KeyPair.generate(), self.program)
            config = await ledger.config()
            held = await ledger.wallet(self.node)
            purse = await ledger.purse(self.node)
        address = base58(self.node)
        least = config.place_stake
        found = [_fees(held.lamports, address)]
        if purse is None or not purse.stake:
            owned = held.micro_cyx + (purse.balance if purse is not None else 0)
            text = (
                f"no stake yet; {format_cyx(owned)} CYX are available, and a juror registration locks "
                f"{format_cyx(least)}"
            )
            fix = "run `cyxnode up`" if owned >= least else f"send CYX to {address} (local: cyxnode run --faucet)"
            return [*found, (warning if owned >= least else failure)(text, fix)]
        text = f"stake {format_cyx(purse.stake)} CYX, {format_cyx(max(0, purse.free_stake))} of it free for work"
        if purse.free_stake <= 0:
            fix = f"cyxnode wallet stake {format_cyx(least - purse.free_stake)}"
            return [*found, warning(f"{text}: it can act as a juror but cannot bid", fix)]
        return [*found, fine(text)]


def _fees(lamports: int, address: str) -> CheckResult:
    text = f"{format_sol(lamports)} SOL for fees"
    fix = f"send SOL to {address} (local chain: cyxnode run --faucet)"
    if not lamports:
        return failure(text, fix)
    return warning(text, fix) if lamports < LAMPORTS_LOW else fine(text)


def _skew(ahead_ms: float, whose: str, slack_ms: int = CLOCK_SKEW_MS // 3) -> CheckResult:
    text = f"this clock is {abs(ahead_ms) / 1000:.1f} s {'ahead of' if ahead_ms > 0 else 'behind'} {whose}"
    fix = "synchronize the clock: sudo timedatectl set-ntp true"
    if abs(ahead_ms) > CLOCK_SKEW_MS:
        return failure(f"{text}: messages are refused beyond {CLOCK_SKEW_MS // 1000} s", fix)
    return warning(text, fix) if abs(ahead_ms) > slack_ms else fine(text)


@dataclass(frozen=True, slots=True)
class PeerChecks:
    """Dials bootstrap addresses as a stranger, and asks each whom it knows."""

    open_transport: OpenTransport
    clock: Clock
    genesis: Callable[[], AbstractAsyncContextManager[bytes]]
    addresses: Callable[[], tuple[str, ...]]

    async def peers(self) -> Sequence[CheckResult]:
        """Each node: whether it answers, how quickly, with which version; our clock beside the nodes'; and whether
        all of it is one network."""
        addresses = self.addresses()
        key = KeyPair.generate()
        if not addresses:
            return [
                warning(
                    "no bootstrap address is known",
                    "give --bootstrap ADDRESS, unless known peers are already stored on disk",
                )
            ]
        by_node: dict[str, list[str]] = {}  # a node is dialled at all of its addresses together
        for address in addresses:
            by_node.setdefault(address.rpartition("/")[2], []).append(address)
        found: dict[str, CheckResult] = {}
        skews: list[float] = []
        records: list[Signed[msgspec.Struct]] = []
        async with self.genesis() as genesis, self.open_transport(key) as transport:

            async def ask(address: str) -> None:
                count = len(by_node[peer := address.rpartition("/")[2]])
                name = address if count == 1 else f"the node {peer}, which has {count} addresses,"
                found[address] = await self._ask(transport, key, genesis, address, name, skews, records)

            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(ask, address)
        answered = [min((found[one] for one in same), key=lambda one: bool(one.fix)) for same in by_node.values()]
        if all(one.fix for one in answered):
            answered.append(
                failure(
                    "no bootstrap node answers",
                    "check that this machine can make outbound connections, and that the addresses are current",
                )
            )
        return [*answered, *([_skew(median(skews), "the peers'")] if skews else []), *one_network(records)]

    async def _ask(
        self,
        transport: Transport,
        key: KeyPair,
        genesis: bytes,
        address: str,
        name: str,
        skews: list[float],
        records: list[Signed[msgspec.Struct]],
    ) -> CheckResult:
        begun = trio.current_time()
        node = None
        try:
            with trio.fail_after(_DIAL_S):
                node = await transport.connect(address)
                question = seal(key, genesis, PeersRequest(capability=b""))
                raw = await transport.request(node, PEERS, question, timeout_s=_DIAL_S)
            answer = open_as(raw, genesis, PeersAnswer)
        except (CyxError, trio.TooSlowError) as error:
            if node is not None and (theirs := await version_behind(error, transport, key, genesis, node)):
                text = f"{name} speaks protocol version {theirs}, and this cyxnode version {PROTOCOL_VERSION}"
                return failure(text, upgrade_advice(theirs))
            fix = "check that it is still running; if not, remove it from the list"
            return warning(shortened(f"{name} does not answer: {error or 'too slow'}", 300), fix)
        told = [open_any(raw, genesis) for raw in answer.message.records]
        records += told
        own = _own_record(told, node)
        known = len({one.sender for one in told})
        text = f"{name} answered in {(trio.current_time() - begun) * 1000:.0f} ms and knows {known} nodes"
        if own is None:
            return fine(text)
        skews.append(_ahead_ms(self.clock.unix_ms(), own.sent_at_ms))
        text += f", version {own.version}"
        if own.version != __version__:
            return warning(f"{text}; this is {__version__}", "upgrade the older of the two")
        return fine(text)


def _own_record(told: Sequence[Signed[msgspec.Struct]], node: NodeId) -> Capability | None:
    """What the peer offers: its record comes first."""
    first = told[0].message if told and told[0].sender == node else None
    return first if isinstance(first, Capability) else None


def _ahead_ms(now_ms: int, sent_at_ms: int) -> float:
    """How far we are ahead of a peer at least: its record may honestly be up to CAPABILITY_INTERVAL_MS old."""
    ahead_ms = now_ms - sent_at_ms
    return ahead_ms if ahead_ms < 0 else max(0, ahead_ms - CAPABILITY_INTERVAL_MS)
