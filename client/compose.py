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
from ..ledger.client.same_chain import on_one_chain
from ..ledger.identity_journal import open_buyer_journal
from ..p2p.addresses import parse_address
from ..p2p.admission.bans import Bans
from ..p2p.admission.deny_list import DenyList
from ..p2p.limits.reach import REACH_PATIENCE_S
from ..p2p.reach.reachability import ReachVerdict, is_public
from ..p2p.sharing.transport import SharedTransport, Sharing
from ..p2p.store.store import file_store
from ..p2p.transport import Libp2pTransport
from ..protocol.envelope.gossip import TRADE_KINDS, check_gossip
from ..protocol.envelope.identity import KeyPair
from ..protocol.ports.hub import WeightHub
from ..protocol.ports.ledger import Faucet
from ..protocol.ports.machine import Journal
from ..protocol.ports.transport import GossipMessage, GossipVerdict, Transport
from ..protocol.units import base58
from ..scheduler.buyer.log.costs import note_endpoint
from ..scheduler.node import Ports
from ..scheduler.peers.known import KnownPeers
from ..scheduler.wire.supervision import plain_nursery, supervised
from .config import load_config
from .network.following import AddressFollower
from .network.funding import faucet_of, top_up
from .network.membership import least_jury
from .profile import program_id
from .programs import ProgramFiles
from .seeds import no_peers_error, seeds
from .world import SystemClock, SystemRandomness

if TYPE_CHECKING:
    from trio_typing import TaskStatus

    from ..scheduler.buyer.request import News
    from ..scheduler.buyer.service import BuyerService
    from .account import Account

    Opened = Callable[[Callable[[News], None]], AbstractAsyncContextManager[BuyerService]]

STORE_QUOTA_BYTES = 50 * 1024**3  # at least; on a larger disk STORE_DISK_SHARE of it
STORE_DISK_SHARE = 0.75
CANCEL_POLL_S = 0.25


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
    lan: bool = False  # whether peers may be found by mDNS, so that nobody need be known at the start
    policy: SendPolicy = SendPolicy()  # noqa: RUF009 - frozen
    hubs: tuple[WeightHub, ...] = ()
    store_bytes: int | None = None  # the blob store's quota; by default it follows from the size of the disk


@asynccontextmanager
async def open_client(
    key: KeyPair, folder: Path, place: Endpoints, observe: Callable[[News], None], *, faucet: bool = False
) -> AsyncIterator[BuyerService]:
    """A requester on the real network, which looks into the DHT when it is short of peers, and serves nobody there.
    Any number of programs may open the same identity at once (docs/adr/0045)."""
    from ..scheduler.buyer.service import open_requester

    min_jury = least_jury(folder.parent, place.program, load_config(folder.parent).network.get("min_jurors"))
    with closing(open_buyer_journal(folder / "journal")) as journal, ProgramFiles(folder).joined() as programs:
        check_peers(folder, place, journal)
        follower = AddressFollower.of(folder.parent, place.rpc, place.program)
        async with open_ledger(key, place, faucet=faucet) as (ledger, refill):
            note_endpoint(journal, place.rpc)
            programs.collect_stores()
            clock = SystemClock()
            store = file_store(programs.store_folder(programs.slot), store_quota(folder), clock, programs.other_stores)
            transport = _shared_transport(key, place, journal, programs, (await ledger.config()).genesis)
            ports = Ports(
                key,
                transport,
                ledger,
                store,
                journal,
                clock,
                SystemRandomness(),
                hubs=place.hubs,
                programs=programs,
                faucet=refill,
            )
            async with (
                on_one_chain(ledger),
                transport.run(),
                open_requester(ports, place.bootstrap, observe, min_jury) as service,
                plain_nursery() as nursery,
            ):
                transport.jobs = lambda: _jobs_of(service)
                nursery.start_soon(_obey_cancel_requests, service)
                if follower is not None:
                    nursery.start_soon(follower.run, service.presence)
                await nursery.start(_discover, transport, service, place.bootstrap)
                yield service
                nursery.cancel_scope.cancel()


def connection(account: Account) -> tuple[Opened, Path]:
    """What joins the network as `account`, given who hears the news; and its folder. LocalError for a wrong key."""
    pair, folder = account.profile.identity()
    return partial(open_client, pair, folder, _endpoints(account), faucet=account.faucet), folder


async def check_network(account: Account) -> None:
    """Raises what joining would if no peer is known or the chain does not answer. For use before slow preparations."""
    place = _endpoints(account)
    if not place.bootstrap:
        with closing(open_buyer_journal(account.folder / "journal")) as journal:
            check_peers(account.folder, place, journal)
    async with open_ledger(account.profile.identity()[0], place, faucet=False):
        pass


def _endpoints(account: Account) -> Endpoints:
    profile = account.profile
    peers = seeds(profile.home, account.bootstrap, account.folder)
    return Endpoints(profile.rpc, program_id(profile.program), peers, policy=account.policy or SendPolicy())


def check_peers(folder: Path, place: Endpoints, journal: Journal) -> None:
    if not place.bootstrap and not place.lan and not KnownPeers(journal, SystemClock()).latest():
        raise no_peers_error(folder.parent)


def store_quota(folder: Path) -> int:
    return max(STORE_QUOTA_BYTES, int(STORE_DISK_SHARE * shutil.disk_usage(folder).total))


@asynccontextmanager
async def open_ledger(
    key: KeyPair, place: Endpoints, *, faucet: bool
) -> AsyncIterator[tuple[LedgerClient, Faucet | None]]:
    """With `faucet`, also what refills the key's wallet later."""
    async with open_http_rpc(place.rpc, place.policy) as rpc:
        ledger = LedgerClient(rpc, key, place.program)
        await ledger.config()
        if faucet:
            await top_up(rpc, ledger, key.node_id)
        yield ledger, faucet_of(rpc, ledger) if faucet else None


def libp2p_transport(key: KeyPair, place: Endpoints, journal: Journal, port: int) -> Libp2pTransport:
    return Libp2pTransport(
        key, host=place.host, port=port, announce=place.announce, deny_list=place.deny_list, bans=Bans(journal)
    )


def _shared_transport(
    key: KeyPair, place: Endpoints, journal: Journal, programs: ProgramFiles, genesis: bytes
) -> SharedTransport:
    def validate(message: GossipMessage) -> GossipVerdict:
        return check_gossip(message.data, genesis, TRADE_KINDS, SystemClock().unix_ms())[0]

    sharing = Sharing(programs.folder, f"program-{programs.slot}", key.node_id + genesis, programs.host_lock)
    return SharedTransport(sharing, lambda port: libp2p_transport(key, place, journal, port or place.port), validate)


def _jobs_of(service: BuyerService) -> set[bytes]:
    """The contracts and sales about which peers may call this program."""
    latest = (run.record.told.job for run in service.runs)
    return {*(job for job in latest if job is not None), *service.purchases.running}


async def _obey_cancel_requests(service: BuyerService) -> None:
    """`cyxnode job cancel`, and other programs, ask the program that follows a job."""
    party = service.party
    obeyed = set[int]()
    while True:
        await trio.sleep(CANCEL_POLL_S)
        obeyed &= {run.record.told.number for run in service.runs}
        for run in service.runs:
            told = run.record.told
            if told.number not in obeyed and told.job is not None and party.programs.cancel_requested(told.number):
                obeyed.add(told.number)
                party.nursery.start_soon(supervised, told.job, run.cancel)


async def _discover(
    transport: SharedTransport, service: BuyerService, bootstrap: tuple[str, ...], task_status: TaskStatus[None]
) -> None:
    """Only the program that runs the libp2p host looks into the DHT. Another one begins when it takes over."""
    if transport.hosted is None:
        task_status.started()
        task_status = trio.TASK_STATUS_IGNORED
    hosted = await transport.wait_hosted()
    async with open_discovery(hosted, service.presence, DiscoveryModes(serves=False)):
        await _be_reachable(hosted, bootstrap)
        task_status.started()
        await trio.sleep_forever()


async def _be_reachable(transport: Libp2pTransport, bootstrap: tuple[str, ...]) -> None:
    """A requester tells its addresses once, with the job: who is on the internet without an address of it waits until a
    relay has a place, or others have dialled it, for REACH_PATIENCE_S at most."""
    roots = [parse_address(text) for text in bootstrap]
    if not any(at.network.startswith("dns") or is_public(at.host) for at in roots) or any(
        is_public(parse_address(text).host) for text in transport.addresses()
    ):
        return
    joins_networks = len({at.node for at in roots}) < len(roots)  # then one network's dial-back proves nothing
    with trio.move_on_after(REACH_PATIENCE_S):
        while not (report := transport.reach_report).relays and (
            joins_networks or report.leaning is not ReachVerdict.REACHABLE
        ):
            await transport.reach_changed.wait()


def as_measured_transport(transport: Transport) -> Libp2pTransport:
    """The transport of real ports as what it is, for its figures."""
    assert isinstance(transport, Libp2pTransport)
    return transport


def name_of(key: KeyPair) -> str:
    """The public id of a key."""
    return base58(key.node_id)
