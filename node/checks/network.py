"""Checks the chain and the peers: RPC server, genesis hash, escrow program, clock, wallet and bootstrap nodes.

The checks take any `HistoryRpc` and `Transport`, so they also run on a simulated network.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass
from statistics import median

import msgspec
import trio
from solders.pubkey import Pubkey

from ... import __version__
from ...common.commands import cyxnode_command
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.rpc import HistoryRpc
from ...ledger.deployment.deploy import program_data
from ...ledger.deployment.program_code import identify_code
from ...protocol.causes import shortened
from ...protocol.envelope.envelope import PROTOCOL_VERSION, Signed, open_any, open_as, seal
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.limits.shared import CAPABILITY_INTERVAL_MS, CLOCK_SKEW_MS
from ...protocol.messages.presence import Capability, PeersAnswer, PeersRequest
from ...protocol.ports.machine import Clock
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId, base58, format_cyx, format_sol
from ...scheduler.peers.access import MEMBERS_ONLY, is_members_only, join_fix
from ...scheduler.peers.versions import upgrade_advice, version_behind
from ...scheduler.wire.network_time import CLOCK_FIX, NAMED_PEERS_MAX, author_time_ms, difference_text, peer_clock_text
from ...scheduler.wire.wire import PEERS
from .checkup import CheckResult, Level, failure, success, warning
from .limits import CHECK_TIMEOUT_S, RPC_SLOW_S
from .split import check_partitions

LAMPORTS_LOW = 10_000_000  # Enough for the fees of a few hundred settlements.
_DIAL_TIMEOUT_S = 8.0
_CODE_TIMEOUT_S = 0.9 * CHECK_TIMEOUT_S  # The timeout of the whole check would count as a failure.

OpenRpc = Callable[[], AbstractAsyncContextManager[HistoryRpc]]
OpenTransport = Callable[[KeyPair], AbstractAsyncContextManager[Transport]]


@dataclass(frozen=True, slots=True)
class ChainChecks:
    """The checks that query the chain. `node` owns the wallet to check, and is None if there is no key yet."""

    open_rpc: OpenRpc
    program: bytes
    clock: Clock
    node: NodeId | None
    check_genesis: Callable[[bytes], None] = lambda genesis: None  # Raises NetworkReplaced unless it is the invite's.

    async def rpc(self) -> Sequence[CheckResult]:
        """Check that the RPC server responds, and measure its latency."""
        async with self.open_rpc() as rpc:
            await rpc.time()
            start_time = trio.current_time()
            now = await rpc.time()
            latency_s = trio.current_time() - start_time
        text = f"slot {now.slot}, answered in {latency_s * 1000:.0f} ms"
        if latency_s > RPC_SLOW_S:
            return [warning(text, "choose an RPC server that is nearer or less busy: --rpc URL")]
        return [success(text)]

    async def genesis(self) -> Sequence[CheckResult]:
        """Check that the Solana program was initialised for this cluster."""
        async with self.open_rpc() as rpc:
            genesis = await rpc.genesis_hash()
            self.check_genesis(genesis)
            config = await LedgerClient(rpc, KeyPair.generate(), self.program).config()
        if genesis != config.genesis:
            text = f"the program was set up for genesis {base58(config.genesis)}, the cluster's is {base58(genesis)}"
            return [failure(text, "give the --rpc and the --program of the same network")]
        return [success(f"genesis {base58(genesis)} matches the escrow program")]

    async def code(self) -> Sequence[CheckResult]:
        """Report which escrow program is deployed, and who can replace it. This check never fails."""
        deployment = None
        cause = "it is not deployed"
        try:
            with trio.fail_after(_CODE_TIMEOUT_S):
                async with self.open_rpc() as rpc:
                    deployment = await program_data(rpc, Pubkey.from_bytes(self.program))
        except (CyxError, trio.TooSlowError) as error:
            cause = str(error) or "the RPC server is too slow"
        if deployment is None:
            return [warning(f"the escrow program's code could not be read: {cause}", "check --rpc and --program")]
        code = identify_code(deployment)
        return [warning(f"{code.summary}; {code.risk}", code.fix) if code.risk else success(code.summary)]

    async def time(self) -> Sequence[CheckResult]:
        """Compare the local clock with the chain's. This only warns, since slow slots make a cluster's lag."""
        ahead_ms = await self.clock_ahead_ms()
        return [_check_skew(ahead_ms, "the chain's, which can drift", is_conclusive=False)]

    async def clock_ahead_ms(self) -> int:
        """Return how far the local clock is ahead of the chain's, which counts whole seconds."""
        async with self.open_rpc() as rpc:
            chain_ms = (await rpc.time()).unix_s * 1000
        return self.clock.unix_ms() - chain_ms

    async def wallet(self) -> Sequence[CheckResult]:
        """Check that the node has SOL for fees, and enough stake to verify and to bid."""
        if self.node is None:
            return [success("no node is set up here, and a buyer needs no stake")]
        async with self.open_rpc() as rpc:
            ledger = LedgerClient(rpc, KeyPair.generate(), self.program)
            config = await ledger.config()
            holdings = await ledger.wallet(self.node)
            purse = await ledger.purse(self.node)
        address = base58(self.node)
        registration_stake = config.place_stake
        results = [_check_fee_balance(holdings.lamports, address)]
        if purse is None or not purse.stake:
            available = holdings.micro_cyx + (purse.balance if purse is not None else 0)
            text = (
                f"no stake yet; {format_cyx(available)} CYX are available, and a juror registration locks "
                f"{format_cyx(registration_stake)}"
            )
            fix = (
                f"run `{cyxnode_command('up')}`"
                if available >= registration_stake
                else f"send CYX to {address} (local: {cyxnode_command('run')} --faucet)"
            )
            return [*results, (warning if available >= registration_stake else failure)(text, fix)]
        text = f"stake {format_cyx(purse.stake)} CYX, {format_cyx(max(0, purse.free_stake))} of it free for work"
        if purse.free_stake <= 0:
            fix = f"{cyxnode_command('wallet stake')} {format_cyx(registration_stake - purse.free_stake)}"
            return [*results, warning(f"{text}: it can act as a juror but cannot bid", fix)]
        return [*results, success(text)]


def _check_fee_balance(lamports: int, address: str) -> CheckResult:
    text = f"{format_sol(lamports)} SOL for fees"
    fix = f"send SOL to {address} (local chain: {cyxnode_command('run')} --faucet)"
    if not lamports:
        return failure(text, fix)
    return warning(text, fix) if lamports < LAMPORTS_LOW else success(text)


def _check_skew(ahead_ms: float, reference: str, *, is_conclusive: bool = True) -> CheckResult:
    text = f"this clock is {abs(ahead_ms) / 1000:.1f} s {'ahead of' if ahead_ms > 0 else 'behind'} {reference}"
    if abs(ahead_ms) > CLOCK_SKEW_MS:
        text = f"this clock is {difference_text(ahead_ms)} {reference}"
    fix = "synchronize the clock: sudo timedatectl set-ntp true"
    if not is_conclusive:
        fix = f"if this machine's time is wrong, {fix}"
    elif abs(ahead_ms) > CLOCK_SKEW_MS:
        return failure(f"{text}: messages are refused beyond {CLOCK_SKEW_MS // 1000} s", fix)
    return warning(text, fix) if abs(ahead_ms) > CLOCK_SKEW_MS // 3 else success(text)


@dataclass(frozen=True, slots=True)
class PeerChecks:
    """Dials the bootstrap addresses with a temporary key, and asks each node for the peers that it knows."""

    open_transport: OpenTransport
    clock: Clock
    genesis: Callable[[], AbstractAsyncContextManager[bytes]]
    addresses: Callable[[], tuple[str, ...]]
    chain: ChainChecks | None = None
    has_list: Callable[[], bool] = lambda: False  # A network with a member list corrects for a wrong clock.
    provider_addresses: Callable[[], Sequence[str]] = tuple

    async def peers(self) -> Sequence[CheckResult]:
        """Report each bootstrap node's latency and version, the local clock's skew, and signs of a partition."""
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
        results: dict[str, CheckResult] = {}
        skews: list[float] = []
        peers_ahead_ms: dict[NodeId, int] = {}
        records: list[Signed[msgspec.Struct]] = []
        async with self.genesis() as genesis, self.open_transport(key) as transport:

            async def query(address: str) -> None:
                peer = address.rpartition("/")[2]
                count = len(by_node[peer])
                name = address if count == 1 else f"the node {peer}, which has {count} addresses,"
                results[address] = await self._query_peer(
                    transport, key, genesis, address, name, skews, records, peers_ahead_ms
                )

            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(query, address)
        node_results = [
            min((results[address] for address in node_addresses), key=lambda result: bool(result.fix))
            for node_addresses in by_node.values()
        ]
        if not skews and all(result.level is Level.WARNING for result in node_results):
            node_results.append(await self._check_stored_providers())
        clock_results = await self._check_provider_clocks(peers_ahead_ms)
        if skews and not clock_results:
            clock_results = [_check_skew(median(skews), "the peers'")]
        return [*node_results, *clock_results, *check_partitions(records)]

    async def _check_stored_providers(self) -> CheckResult:
        """Try the providers that the home has met, through which a node joins if no bootstrap node answers."""
        fix = "check that this machine can make outbound connections, and that the addresses are current"
        result = failure("no bootstrap node answers", fix)

        async def dial(address: str) -> None:
            nonlocal result
            with suppress(CyxError):
                await transport.connect(address)
                result = success("no bootstrap node answers, but a provider that this home has met does")
                nursery.cancel_scope.cancel()

        if addresses := self.provider_addresses():
            async with self.open_transport(KeyPair.generate()) as transport, trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(dial, address)
        return result

    async def _check_provider_clocks(self, peers_ahead_ms: Mapping[NodeId, int]) -> list[CheckResult]:
        """Name the wrong clock, if that of a provider is too far from ours.

        Any peer can sign a wrong time, so ours counts as wrong only if the chain's clock confirms the difference.
        """
        distant_peers = [peer for peer, ahead_ms in sorted(peers_ahead_ms.items()) if abs(ahead_ms) > CLOCK_SKEW_MS]
        if not distant_peers or self.chain is None:
            return []
        ahead_ms = await self.chain.clock_ahead_ms()
        if abs(ahead_ms) <= CLOCK_SKEW_MS or abs(ahead_ms + median(peers_ahead_ms.values())) > abs(ahead_ms) / 2:
            named_peers = distant_peers[:NAMED_PEERS_MAX]
            return [warning(peer_clock_text(peer, peers_ahead_ms[peer]), CLOCK_FIX) for peer in named_peers]
        if self.has_list():
            return [
                warning(f"this clock is {difference_text(ahead_ms)} the peers'; cyxnode corrects for it", CLOCK_FIX)
            ]
        return [_check_skew(ahead_ms, "the peers'")]

    async def _query_peer(
        self,
        transport: Transport,
        key: KeyPair,
        genesis: bytes,
        address: str,
        name: str,
        skews: list[float],
        records: list[Signed[msgspec.Struct]],
        peers_ahead_ms: dict[NodeId, int],
    ) -> CheckResult:
        """Query one address, and add its clock skew, its records and their authors' clocks to the last arguments."""
        start_time = trio.current_time()
        node = None
        try:
            with trio.fail_after(_DIAL_TIMEOUT_S):
                node = await transport.connect(address)
                request = seal(key, genesis, PeersRequest(capability=b""))
                raw = await transport.request(node, PEERS, request, timeout_s=_DIAL_TIMEOUT_S)
            answer = open_as(raw, genesis, PeersAnswer)
        except (CyxError, trio.TooSlowError) as error:
            if node is not None and await is_members_only(transport, node):
                return failure(f"{name} {MEMBERS_ONLY}", join_fix())
            if node is not None and (peer_version := version_behind(error)):
                text = f"{name} speaks protocol version {peer_version}, and this cyxnode version {PROTOCOL_VERSION}"
                return failure(text, upgrade_advice(peer_version))
            fix = "check that it is still running; if not, remove it from the list"
            return warning(shortened(f"{name} does not answer: {error or 'too slow'}", 300), fix)
        peer_records = [open_any(raw, genesis) for raw in answer.message.records]
        records += peer_records
        for record, silent_ms in zip(peer_records, answer.message.silent_ms, strict=True):
            if time_ms := author_time_ms(one.message for one in peer_records if one.sender == record.sender):
                peers_ahead_ms[record.sender] = time_ms + silent_ms - self.clock.unix_ms()
        capability = _peer_capability(peer_records, node)
        node_count = len({record.sender for record in peer_records})
        text = f"{name} answered in {(trio.current_time() - start_time) * 1000:.0f} ms and knows {node_count} nodes"
        if capability is None:
            return success(text)
        skews.append(_ahead_ms(self.clock.unix_ms(), capability.sent_at_ms))
        text += f", version {capability.version}"
        if capability.version != __version__:
            return warning(f"{text}; this is {__version__}", "upgrade the older of the two")
        return success(text)


def _peer_capability(records: Sequence[Signed[msgspec.Struct]], node: NodeId) -> Capability | None:
    """Return the capability of the responding `node`, which is the first record if it has one."""
    first = records[0].message if records and records[0].sender == node else None
    return first if isinstance(first, Capability) else None


def _ahead_ms(now_ms: int, sent_at_ms: int) -> float:
    """Return a conservative estimate of how far the local clock is ahead of a peer's.

    Even with equal clocks, the peer's record may be up to CAPABILITY_INTERVAL_MS old.
    """
    ahead_ms = now_ms - sent_at_ms
    return ahead_ms if ahead_ms < 0 else max(0, ahead_ms - CAPABILITY_INTERVAL_MS)
