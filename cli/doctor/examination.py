"""What `cyxnode doctor` examines: the table of its checks, and how they reach machine, chain and peers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from ...client.profile import Profile, load_key, program_id
from ...client.seeds import SeedSources, seeds
from ...client.world import SystemClock
from ...common.listen import parse_listen
from ...executor.limits import WORKER_START_MAX_S
from ...ledger.client.http import open_http_rpc
from ...ledger.client.json_rpc import JsonRpc
from ...ledger.client.ledger import LedgerClient
from ...node.process import NodeProcess
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import NodeId
from ..options.paying import send_policy
from . import machine
from .checkup import Check, aside, in_turn
from .discovery import DhtCheck
from .gpu import check_gpu
from .network import ChainChecks, PeerChecks
from .reach import ReachChecks


@dataclass(frozen=True, slots=True)
class Examination:
    """Of a node that would run with these options."""

    profile: Profile
    bootstrap: SeedSources
    listen: str

    @property
    def folder(self) -> Path:
        """The node's, whether or not it exists."""
        return self.profile.home / self.profile.name

    @property
    def key_path(self) -> Path:
        """Of the node's key, whether or not it exists."""
        return self.profile.key or self.folder / "key.json"

    def node(self) -> NodeId | None:
        """None without a key that can be read: the check of the key tells why."""
        try:
            return load_key(self.key_path).node_id if self.key_path.exists() else None
        except LocalError:
            return None

    def listens_on(self, port: int) -> bool:
        """Whether the node is running, and has this port."""
        record = NodeProcess(self.folder).find()
        return record is not None and any(f"/tcp/{port}/" in one for one in record.facts.get("addresses", ()))

    def addresses(self) -> tuple[str, ...]:
        """Whom the node would dial first."""
        return seeds(self.profile.home, self.bootstrap, self.folder)

    def open_rpc(self) -> AbstractAsyncContextManager[JsonRpc]:
        """The chain's server."""
        return open_http_rpc(self.profile.rpc, send_policy())

    @asynccontextmanager
    async def genesis(self) -> AsyncIterator[bytes]:
        """Of the chain, as the program says."""
        async with self.open_rpc() as rpc:
            yield (await LedgerClient(rpc, KeyPair.generate(), program_id(self.profile.program)).config()).genesis

    def open_transport(self, stranger: KeyPair) -> AbstractAsyncContextManager[Libp2pTransport]:
        """To dial with."""
        return Libp2pTransport(stranger).run()

    def open_listening(self) -> AbstractAsyncContextManager[Libp2pTransport]:
        """A stranger that listens where the node would."""
        host, port = parse_listen(self.listen)
        return Libp2pTransport(KeyPair.generate(), host=host, port=port).run()

    def checks(self) -> tuple[Check, ...]:
        """All, in the order in which they are told. LocalError when an option is none."""
        host, port = parse_listen(self.listen)
        chain = ChainChecks(self.open_rpc, program_id(self.profile.program), SystemClock(), self.node())
        peers = PeerChecks(self.open_transport, SystemClock(), self.genesis, self.addresses)
        reach = ReachChecks(self.open_listening, self.addresses, self.listen, port)
        discovery = DhtCheck(self.open_transport, self.genesis, self.addresses)
        # both listen there for a moment
        try_port, be_dialled = in_turn(
            aside(lambda: machine.check_port(host, port, is_ours=self.listens_on(port))), reach.reach
        )
        return (
            Check("python", aside(machine.check_python)),
            Check("packages", aside(machine.check_packages)),
            Check("disk", aside(lambda: machine.check_disk(self.profile.home))),
            Check("key", aside(lambda: machine.check_key(self.key_path))),
            Check("journal", aside(lambda: machine.check_journal(self.folder))),
            Check("sandbox", aside(machine.check_sandbox)),
            Check("gpu", check_gpu, WORKER_START_MAX_S),
            Check("port", try_port),
            Check("rpc", chain.rpc),
            Check("genesis", chain.genesis),
            Check("clock", chain.time),
            Check("wallet", chain.wallet),
            Check("peers", peers.peers),
            Check("reach", be_dialled),
            Check("dht", discovery.dht),
        )
