"""The composition root: builds a buyer from the real ports, and has the parts that `node.ports` shares.

Only these two modules decide that the network is libp2p and the chain an RPC server.
"""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from ..bootstrap.discovery import DiscoveryModes, open_discovery
from ..ledger.client.http import open_http_rpc
from ..ledger.client.ledger import LedgerClient
from ..ledger.client.policy import SendPolicy
from ..ledger.client.replacement import check_genesis, is_replaced
from ..ledger.client.same_chain import on_one_chain
from ..ledger.identity_journal import open_buyer_journal
from ..p2p.addresses import parse_address
from ..p2p.admission.bans import Bans
from ..p2p.admission.deny_list import DenyList
from ..p2p.limits.reach import RELAY_WAIT_S
from ..p2p.members.gate import MemberGate
from ..p2p.reach.reachability import ReachVerdict, is_public
from ..p2p.sharing.transport import SharedTransport, Sharing
from ..p2p.store.store import file_store
from ..p2p.transport import Libp2pTransport
from ..protocol.envelope.gossip import TRADE_KINDS, check_gossip
from ..protocol.envelope.identity import KeyPair
from ..protocol.limits.job import STOP_POLL_S
from ..protocol.ports.hub import WeightHub
from ..protocol.ports.ledger import Faucet
from ..protocol.ports.machine import Journal
from ..protocol.ports.members import PUBLIC
from ..protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict, Transport
from ..scheduler.buyer.log.costs import note_endpoint
from ..scheduler.contract.ports import Ports
from ..scheduler.peers.known import KnownPeers
from ..scheduler.wire.supervision import plain_nursery
from .config import load_config
from .network.admission import follow_stored_list, gate_of
from .network.following import AddressFollower
from .network.funding import faucet_of, top_up
from .network.membership import network_min_jury
from .profile import program_id
from .programs import ProgramFiles, cancel_file
from .seeds import no_peers_error, seeds
from .world import SystemClock, SystemRandomness

if TYPE_CHECKING:
    from trio_typing import TaskStatus

    from ..scheduler.buyer.request import JobUpdate
    from ..scheduler.buyer.service import BuyerService
    from ..scheduler.wire.network_time import NetworkTime
    from .account import Account

    ServiceOpener = Callable[[Callable[[JobUpdate], None]], AbstractAsyncContextManager[BuyerService]]

STORE_QUOTA_BYTES = 50 * 1024**3  # the minimum; a large disk allows STORE_DISK_SHARE of its size
STORE_DISK_SHARE = 0.75


@dataclass(frozen=True, slots=True)
class Endpoints:
    """Where an identity listens, and where it finds its chain and its peers."""

    rpc: str = field(repr=False)  # may hold an API key
    program: bytes
    bootstrap: tuple[str, ...]
    host: str = "127.0.0.1"
    port: int = 0
    announce: tuple[str, ...] = ()
    deny_list: DenyList | None = None
    lan: bool = False  # whether mDNS may find peers, in which case no bootstrap address is needed
    policy: SendPolicy = SendPolicy()  # noqa: RUF009 - frozen
    hubs: tuple[WeightHub, ...] = ()
    store_bytes: int | None = None  # the blob store's quota; by default it follows from the size of the disk


@asynccontextmanager
async def open_client(
    key: KeyPair, folder: Path, endpoints: Endpoints, observe: Callable[[JobUpdate], None], *, faucet: bool = False
) -> AsyncIterator[BuyerService]:
    """Connect a buyer to the real network.

    The buyer queries the DHT when it has too few peers, but does not serve DHT requests. Several processes may open the
    same identity concurrently (docs/adr/0005).
    """
    from ..scheduler.buyer.service import open_requester

    min_jury = network_min_jury(folder.parent, endpoints.program, load_config(folder.parent).network.get("min_jurors"))
    with closing(open_buyer_journal(folder / "journal")) as journal, ProgramFiles(folder).joined() as programs:
        check_peers(folder, endpoints, journal)
        follower = AddressFollower.of(folder.parent, endpoints.rpc, endpoints.program)
        async with open_ledger(key, endpoints, faucet=faucet) as (ledger, refill):
            note_endpoint(journal, endpoints.rpc)
            programs.collect_stores()
            clock = SystemClock()
            store = file_store(programs.store_folder(programs.slot), store_quota(folder), clock, programs.other_stores)
            gate = gate_of(folder.parent, key.node_id, endpoints.program, is_buyer=True)
            genesis = (await ledger.config()).genesis
            gossip_clock: SystemClock | NetworkTime = clock  # The service's corrected time replaces it.

            def validate(message: GossipMessage) -> GossipVerdict:
                return check_gossip(message.data, genesis, TRADE_KINDS, gossip_clock.unix_ms())[0]

            transport = _shared_transport(key, endpoints, journal, programs, genesis, gate, validate)
            ports = Ports(
                key,
                transport,
                ledger,
                store,
                journal,
                clock,
                SystemRandomness(),
                hubs=endpoints.hubs,
                programs=programs,
                faucet=refill,
                members=PUBLIC if gate is None else gate.roster,
                is_replaced=partial(is_replaced, endpoints.rpc),
            )
            async with (
                on_one_chain(ledger),
                transport.run(),
                open_requester(ports, endpoints.bootstrap, observe, min_jury) as service,
                plain_nursery() as nursery,
            ):
                gossip_clock = service.presence.wire.time
                transport.jobs = lambda: _jobs_of(service)
                nursery.start_soon(_poll_cancel_requests, service)
                if follower is not None:
                    nursery.start_soon(follower.run, service.presence)
                if gate is not None:
                    nursery.start_soon(follow_stored_list, folder.parent, gate.roster)
                await nursery.start(_discover, transport, service, endpoints.bootstrap)
                yield service
                nursery.cancel_scope.cancel()


def connection(account: Account) -> tuple[ServiceOpener, Path]:
    """Return a function that connects as `account` given an event callback, and the account's folder.

    Raises LocalError if the key file is invalid.
    """
    pair, folder = account.profile.identity()
    return partial(open_client, pair, folder, _endpoints(account), faucet=account.faucet), folder


async def check_network(account: Account) -> None:
    """Raise the connection error early if no peer is known or the chain is down, ahead of slow preparations."""
    endpoints = _endpoints(account)
    if not endpoints.bootstrap:
        with closing(open_buyer_journal(account.folder / "journal")) as journal:
            check_peers(account.folder, endpoints, journal)
    async with open_ledger(account.profile.identity()[0], endpoints, faucet=False):
        pass


def _endpoints(account: Account) -> Endpoints:
    profile = account.profile
    peers = seeds(profile.home, account.bootstrap, account.folder)
    return Endpoints(profile.rpc, program_id(profile.program), peers, policy=account.policy or SendPolicy())


def check_peers(folder: Path, endpoints: Endpoints, journal: Journal) -> None:
    if not endpoints.bootstrap and not endpoints.lan and not KnownPeers(journal, SystemClock()).latest():
        raise no_peers_error(folder.parent)


def store_quota(folder: Path) -> int:
    return max(STORE_QUOTA_BYTES, int(STORE_DISK_SHARE * shutil.disk_usage(folder).total))


@asynccontextmanager
async def open_ledger(
    key: KeyPair, endpoints: Endpoints, *, faucet: bool
) -> AsyncIterator[tuple[LedgerClient, Faucet | None]]:
    """Connect to the chain. With `faucet`, also fund the wallet and yield a callback that refills it later."""
    async with open_http_rpc(endpoints.rpc, endpoints.policy) as rpc:
        ledger = LedgerClient(rpc, key, endpoints.program, SystemRandomness())
        check_genesis(endpoints.rpc, (await ledger.config()).genesis)
        if faucet:
            await top_up(rpc, ledger, key.node_id)
        yield ledger, faucet_of(rpc, ledger) if faucet else None


def libp2p_transport(
    key: KeyPair, endpoints: Endpoints, journal: Journal, port: int, gate: MemberGate | None = None
) -> Libp2pTransport:
    return Libp2pTransport(
        key,
        host=endpoints.host,
        port=port,
        announce=endpoints.announce,
        deny_list=endpoints.deny_list,
        bans=Bans(journal),
        gate=gate,
    )


def _shared_transport(
    key: KeyPair,
    endpoints: Endpoints,
    journal: Journal,
    programs: ProgramFiles,
    genesis: bytes,
    gate: MemberGate | None,
    validate: GossipValidator,
) -> SharedTransport:
    sharing = Sharing(programs.folder, f"program-{programs.slot}", key.node_id + genesis, programs.host_lock)
    return SharedTransport(
        sharing, lambda port: libp2p_transport(key, endpoints, journal, port or endpoints.port, gate), validate
    )


def _jobs_of(service: BuyerService) -> set[bytes]:
    """Return the ids of the auctions, contracts and uploads about which peers may contact this process."""
    current_ids = (run.recorder.job_log.job for run in service.runs)
    return {*(job for job in current_ids if job is not None), *service.purchases.running, *service.adapter_uploads}


async def _poll_cancel_requests(service: BuyerService) -> None:
    """Stop this process's jobs when another process, such as `cyxnode job cancel`, has cancelled them."""
    programs = service.party.programs
    while True:
        await trio.sleep(STOP_POLL_S)
        for job in (run.job for run in service.runs if not run.job.stopping.is_set()):
            job.notice_stop()
            if isinstance(programs, ProgramFiles) and cancel_file(programs.identity, job.log.number).exists():
                job.request_stop()


async def _discover(
    transport: SharedTransport, service: BuyerService, bootstrap: tuple[str, ...], task_status: TaskStatus[None]
) -> None:
    """Run DHT discovery once this process runs the identity's libp2p host, which may be after a takeover."""
    if transport.hosted is None:
        task_status.started()
        task_status = trio.TASK_STATUS_IGNORED
    host_transport = await transport.wait_hosted()
    async with open_discovery(host_transport, service.presence, DiscoveryModes(serves=False)):
        await _wait_until_reachable(host_transport, bootstrap)
        task_status.started()
        await trio.sleep_forever()


async def _wait_until_reachable(transport: Libp2pTransport, bootstrap: tuple[str, ...]) -> None:
    """Wait a limited time for a relay reservation or a successful dial-back.

    A buyer sends its addresses only once, with the job, so they must work by then. There is no wait if the buyer has a
    public address, or if no bootstrap node has one.
    """
    bootstrap_addresses = [parse_address(text) for text in bootstrap]
    if not any(address.network.startswith("dns") or is_public(address.host) for address in bootstrap_addresses) or any(
        is_public(parse_address(text).host) for text in transport.addresses()
    ):
        return
    joins_networks = len({address.node for address in bootstrap_addresses}) < len(
        bootstrap_addresses
    )  # then one network's dial-back proves nothing
    with trio.move_on_after(RELAY_WAIT_S):
        while not (report := transport.reach_report).relays and (
            joins_networks or report.leaning is not ReachVerdict.REACHABLE
        ):
            await transport.reach_changed.wait()


def as_measured_transport(transport: Transport) -> Libp2pTransport:
    """Narrow a transport to `Libp2pTransport`, which exposes metrics."""
    assert isinstance(transport, Libp2pTransport)
    return transport
