"""Lists the checks of `cyxnode doctor`, and connects them to the real machine, chain and peers."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from ...client.network.admission import gate_of, stored_members
from ...client.network.membership import joined_invite, stored_providers
from ...client.profile import DEFAULT_RPC, Profile, load_key, program_id
from ...client.seeds import SeedSources, seeds
from ...client.world import SystemClock
from ...common.commands import cyxnode_command
from ...common.extensions import parts
from ...common.listen import parse_listen
from ...common.wsl import is_wsl2
from ...executor.limits import WORKER_START_TIMEOUT_S
from ...ledger.client.http import open_http_rpc
from ...ledger.client.json_rpc import JsonRpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.policy import SendPolicy
from ...ledger.client.replacement import check_genesis
from ...p2p.members.gate import MemberGate
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, LocalError
from ...protocol.hosts import is_on_loopback
from ...protocol.units import NodeId
from ..process import NodeProcess
from . import machine
from .checkup import Check, in_sequence, in_thread, success, warning
from .discovery import DhtCheck
from .extension import DoctorChecks
from .gpu import check_gpu
from .network import ChainChecks, PeerChecks
from .reach import ReachChecks
from .wsl import check_wsl

_NETWORK_CHECKS = frozenset({"rpc", "genesis", "program", "clock", "wallet", "peers", "reach", "dht"})


@dataclass(frozen=True, slots=True)
class Examination:
    """Builds the checks for a node that would run with these options."""

    profile: Profile
    bootstrap: SeedSources
    listen: str
    policy: SendPolicy = field(default_factory=SendPolicy)

    @property
    def folder(self) -> Path:
        """The node's identity folder, which may not exist yet."""
        return self.profile.home / self.profile.name

    @property
    def key_path(self) -> Path:
        """The path of the node's key file, which may not exist yet."""
        return self.profile.key or self.folder / "key.json"

    def node(self) -> NodeId | None:
        """Return the node's id, or None if its key is missing or unreadable. The `key` check reports why."""
        try:
            return load_key(self.key_path).node_id if self.key_path.exists() else None
        except LocalError:
            return None

    def listens_on(self, port: int) -> bool:
        """Return whether the node is running and listens on `port`."""
        record = NodeProcess(self.folder).find()
        return record is not None and any(f"/tcp/{port}/" in address for address in record.facts.get("addresses", ()))

    def addresses(self) -> tuple[str, ...]:
        """Return the peer addresses that the node would dial at startup."""
        return seeds(self.profile.home, self.bootstrap, self.folder)

    def provider_addresses(self) -> list[str]:
        """Return the addresses of the providers that the home has met."""
        providers = stored_providers(self.profile.home, program_id(self.profile.program))
        return [address for addresses in providers.values() for address in addresses]

    def is_network_local(self) -> bool:
        """Return whether the home's private network has only loopback addresses, as that of `studio --local` does."""
        try:
            return joined_invite(self.profile.home) is not None and is_on_loopback(self.addresses())
        except LocalError:
            return False  # The `peers` check reports why.

    def has_network(self) -> bool:
        """Return whether the home has joined a network, or the options name one."""
        try:
            return self.profile.rpc != DEFAULT_RPC or bool(self.addresses())
        except CyxError:
            return True  # The `peers` check reports why.

    def open_rpc(self) -> AbstractAsyncContextManager[JsonRpc]:
        """Connect to the chain's RPC server."""
        return open_http_rpc(self.profile.rpc, self.policy)

    @asynccontextmanager
    async def genesis(self) -> AsyncIterator[bytes]:
        """Yield the genesis hash that is stored in the Solana program's Config account."""
        async with self.open_rpc() as rpc:
            yield (await LedgerClient(rpc, KeyPair.generate(), program_id(self.profile.program)).config()).genesis

    def open_transport(self, key: KeyPair) -> AbstractAsyncContextManager[Libp2pTransport]:
        """Open a transport for outbound connections."""
        return Libp2pTransport(key, gate=self._gate(key)).run()

    def open_listening(self) -> AbstractAsyncContextManager[Libp2pTransport]:
        """Open a transport with a temporary key on the address where the node would listen."""
        host, port = parse_listen(self.listen)
        key = KeyPair.generate()
        return Libp2pTransport(key, host=host, port=port, gate=self._gate(key)).run()

    def _gate(self, key: KeyPair) -> MemberGate | None:
        return gate_of(self.profile.home, key.node_id, program_id(self.profile.program), temporary=True)

    def has_list(self) -> bool:
        return stored_members(self.profile.home, program_id(self.profile.program)).has_list

    def checks(self) -> tuple[Check, ...]:
        """Return all checks in the order of the report. Raises LocalError if an option is invalid."""
        host, port = parse_listen(self.listen)
        chain = ChainChecks(
            self.open_rpc,
            program_id(self.profile.program),
            SystemClock(),
            self.node(),
            partial(check_genesis, self.profile.rpc),
        )
        peers = PeerChecks(
            self.open_transport,
            SystemClock(),
            self.genesis,
            self.addresses,
            chain,
            self.has_list,
            self.provider_addresses,
        )
        reach = ReachChecks(self.open_listening, self.addresses, self.listen, port)
        discovery = DhtCheck(self.open_transport, self.genesis, self.addresses)
        # Both checks bind the node's port, so they must not overlap.
        check_port, check_reachability = in_sequence(
            in_thread(lambda: machine.check_port(host, port, is_ours=self.listens_on(port))), reach.reach
        )
        if not port and self.is_network_local():
            check_port = in_thread(lambda: [success("any port will do, since the network is on this machine alone")])
            check_reachability = in_thread(lambda: [success("no other machine needs to reach this node")])
        elif not port and host == "127.0.0.1" and not self.key_path.exists():
            check_port = in_thread(lambda: [success("a node chooses its port when it first starts")])
            check_reachability = in_thread(lambda: [success("a buyer need not be reachable, and no node is set up")])
        core_checks = (
            Check("python", in_thread(machine.check_python)),
            Check("packages", in_thread(machine.check_packages)),
            Check("disk", in_thread(lambda: machine.check_disk(self.profile.home))),
            Check("key", in_thread(lambda: machine.check_key(self.key_path))),
            Check(
                "journal",
                in_thread(
                    lambda: [*machine.check_journal(self.folder), *machine.check_gateway_records(self.profile.home)]
                ),
            ),
            Check("sandbox", in_thread(machine.check_sandbox)),
            Check("gpu", check_gpu, WORKER_START_TIMEOUT_S),
            *([Check("wsl", in_thread(lambda: check_wsl(port)))] if is_wsl2() else []),
            Check("port", check_port),
            Check("rpc", chain.rpc),
            Check("genesis", chain.genesis),
            Check("program", chain.code),
            Check("clock", chain.time),
            Check("wallet", chain.wallet),
            Check("peers", peers.peers),
            Check("reach", check_reachability),
            Check("dht", discovery.dht),
        )
        added_checks = [part.checks(self.folder) for part in parts(DoctorChecks)]
        checks = []
        for check in core_checks:
            checks.append(check)
            for checks_by_name in added_checks:
                checks += checks_by_name.get(check.name, ())
        return tuple(checks)

    def doctor_checks(self) -> tuple[Check, ...]:
        """Return the checks for `doctor`. In a home without a network, one warning replaces those that need one."""
        if self.has_network():
            return self.checks()
        fix = (
            f"join one with `{cyxnode_command('network')} join INVITE`, or start one on this machine with "
            f"`{cyxnode_command('up --local')}`"
        )
        no_network = Check("network", in_thread(lambda: [warning("this home has joined no network yet", fix)]))
        return *(check for check in self.checks() if check.name not in _NETWORK_CHECKS), no_network
