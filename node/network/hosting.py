"""Runs a network: starts its chain or deploys it, runs its bootstrap node, and writes its invite."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import trio
from msgspec.structs import replace
from solders.pubkey import Pubkey

from ...client.network.chain_check import authority_of
from ...client.network.invite import Invite, read_invite
from ...client.profile import Profile
from ...common.http_server import open_listeners
from ...ledger.client.http import open_http_rpc
from ...ledger.client.policy import SendPolicy
from ...ledger.client.rpc import Rpc
from ...ledger.deployment.deploy import program_data
from ...ledger.deployment.founding import read_config
from ...ledger.private.access import ChainAccess
from ...ledger.private.chain import CHAIN_FOLDER, open_private_chain
from ...ledger.private.tls import load_certificate
from ...p2p.upnp import PortForwarding, forward_ports
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.ports.machine import Journal
from ...protocol.units import base58
from ...scheduler.peers.service import PresenceService
from ..config import PeerConfig
from .addresses import ALL_INTERFACES, with_host_noted
from .admitting import Admission, ListedAdmission, OpenAdmission
from .awake import keep_awake
from .bootstrap_node import open_bootstrap_node
from .deployment import deployment_plan
from .interfaces import read_interfaces, usable_addresses
from .ports import held_port
from .publishing import AddressPublisher, has_only_moved, with_token_of
from .start_report import StartReport
from .state import NetworkFolder, NetworkState


async def prepare(
    folder: NetworkFolder,
    state: NetworkState,
    policy: SendPolicy,
    deploy: Callable[[Rpc, NetworkState], Awaitable[None]],
) -> NetworkState:
    """Check the bootstrap node's port and the invite's path. On a cluster, call `deploy` if that is still due."""
    _check_invite_path(folder, state)
    state = with_host_noted(state, usable_addresses(read_interfaces()))
    listeners = await open_listeners(state.listen, state.peer_port or held_port(state.listen), field="peer-port")
    state = replace(state, peer_port=listeners[0].socket.getsockname()[1])
    for listener in listeners:
        await listener.aclose()
    if not state.cluster_rpc:
        return state
    async with open_http_rpc(state.cluster_rpc, policy) as rpc:
        genesis = base58(await rpc.genesis_hash())
        if state.genesis not in ("", genesis):
            text = f'it serves the chain {genesis}, but "{state.name}" is on {state.genesis}'
            raise LocalError(text, field="rpc", fix="give a URL of that cluster, or another --home for a new network")
        state = replace(state, genesis=genesis)
        if await read_config(rpc, Pubkey.from_bytes(folder.key("program").node_id)) is None:
            await deploy(rpc, state)
    if state.invite_rpc:
        async with open_http_rpc(state.invite_rpc, policy) as rpc:
            if base58(await rpc.genesis_hash()) != genesis:
                raise LocalError(
                    "serves another chain than --rpc", field="invite-rpc", fix="give a URL of that cluster"
                )
    return state


@asynccontextmanager
async def open_network(
    folder: NetworkFolder,
    state: NetworkState,
    policy: SendPolicy,
    notify: Callable[[str], None],
    *,
    new_invite: bool = False,
    founder_name: str = "",
    metrics: tuple[str, int] | None = None,
) -> AsyncIterator[StartReport]:
    """Run the chain and the bootstrap node, write the invite, and make this home a member.

    `notify` receives the messages for the operator that arise while the network runs.
    """

    def warn(text: str) -> None:
        notify(f"warning: {text}")

    access = ChainAccess({})
    async with _open_chain(folder, state, access) as state:
        admission: Admission
        if state.is_open:
            admission = OpenAdmission(folder, state, access)
        else:
            admission = ListedAdmission(folder, state, access, warn, new_invite=new_invite, founder_name=founder_name)
        state = replace(state, predates_list=False)
        folder.save(state)
        program = folder.key("program").node_id
        profile = Profile(folder.path, "bootstrap", None, state.own_rpc, base58(program))
        node = PeerConfig(
            profile=profile, listen=(state.listen, state.peer_port), deny_list=None, mdns=False, metrics=metrics
        )
        key, node_folder = profile.identity()
        publisher = await _new_publisher(folder, state, key, admission, policy, warn)

        async def serve(presence: PresenceService, journal: Journal) -> None:
            admission.serve(presence, publisher)
            await publisher.run(presence, journal)

        gate = admission.guard(publisher)
        async with _forward_ports(state, publisher, notify) as forwarding:
            previous_invite = publisher.invite
            invite = publisher.publish()
            changes = _invite_warnings(previous_invite, publisher, must_rejoin=new_invite)
            join_warnings = _join_own_network(admission)
            async with (
                open_bootstrap_node(node, policy, key, node_folder, (), serve, gate=gate) as (_, metrics_url),
                keep_awake(state, key, program, policy, admission.is_local) as sleep_warning,
            ):
                warnings = changes + join_warnings
                warnings += [sleep_warning] if sleep_warning else []
                has_joined = not join_warnings
                yield StartReport(
                    folder, state, invite, publisher.addresses, warnings, has_joined, metrics_url, forwarding
                )


@asynccontextmanager
async def _forward_ports(
    state: NetworkState, publisher: AddressPublisher, notify: Callable[[str], None]
) -> AsyncIterator[PortForwarding]:
    """Ask the router to forward the ports, and advertise its public address.

    The external port numbers must equal the local ones, because earlier invites contain them.
    """

    def on_change(forwarding: PortForwarding) -> None:
        publisher.set_router_address(forwarding.host or None)
        notify(str(forwarding))

    async with forward_ports(state.listen, state.ports, on_change, enabled=state.upnp, same_ports=True) as forwarding:
        publisher.set_router_address(forwarding.host or None)
        yield forwarding


@asynccontextmanager
async def _open_chain(folder: NetworkFolder, state: NetworkState, access: ChainAccess) -> AsyncIterator[NetworkState]:
    """Serve the private chain, if that is what the network runs on. Yields the state with its port and genesis hash."""
    if state.cluster_rpc:
        yield state
        return
    chain_lost_error = LocalError(
        f'{folder.path / CHAIN_FOLDER} does not hold the chain of "{state.name}"',
        field="home",
        fix=f"restore it from a backup, or move {folder.path} away to create a new network",
    )
    if state.genesis and not (folder.path / CHAIN_FOLDER).is_dir():
        raise chain_lost_error
    tls = None
    certificate = ""
    if state.tls:
        tls, certificate = load_certificate(folder.path)
    plan = deployment_plan(folder)
    listeners = await _open_rpc_listeners(state)
    port = listeners[0].socket.getsockname()[1]
    plain_http = state.plain_http or bool(state.invite_rpc)  # The proxy of --invite-rpc connects without TLS.
    async with open_private_chain(
        folder.path, plan, state.limits, access, listeners, tls=tls, plain_http=plain_http
    ) as cluster:
        genesis = base58(cluster.genesis_hash)
        if state.genesis not in ("", genesis):
            raise chain_lost_error
        yield replace(state, rpc_port=port, genesis=genesis, certificate=certificate)


async def _open_rpc_listeners(state: NetworkState) -> list[trio.SocketListener]:
    """Listen on the RPC port. A wildcard address covers both IPv4 and IPv6, where they are available."""
    listeners = await open_listeners(state.listen, state.rpc_port, field="rpc-port")
    if state.listen in ALL_INTERFACES:
        (other_wildcard,) = set(ALL_INTERFACES) - {state.listen}
        with suppress(LocalError):
            listeners += await open_listeners(other_wildcard, listeners[0].socket.getsockname()[1], field="rpc-port")
    return listeners


def _check_invite_path(folder: NetworkFolder, state: NetworkState) -> None:
    path = folder.invite_path(state)
    if not path.parent.is_dir():
        raise LocalError(f"{path.parent} is not a directory", field="out", fix="give --out another path")
    if path.exists():
        try:
            is_own_invite = read_invite(path).program == base58(folder.key("program").node_id)
        except LocalError:
            is_own_invite = False
        if not is_own_invite:
            raise LocalError(f"{path} exists and is not this network's invite", field="out", fix="choose another path")


async def _new_publisher(
    folder: NetworkFolder,
    state: NetworkState,
    key: KeyPair,
    admission: Admission,
    policy: SendPolicy,
    warn: Callable[[str], None],
) -> AddressPublisher:
    """Create the address publisher, with invite terms from the chain. `key` is the bootstrap node's key."""
    program = Pubkey.from_bytes(folder.key("program").node_id)
    async with open_http_rpc(state.own_rpc, policy) as rpc:
        installed = await program_data(rpc, program)
        config = await read_config(rpc, program)
    if installed is None or config is None:
        raise LocalError(f"the program {program} is no longer on the chain", field="rpc", fix="create a new network")
    terms = Invite(
        name=state.name,
        rpc=state.members_rpc,
        genesis=state.genesis,
        program=str(program),
        mint=base58(config.mint),
        bootstrap=(),
        faucet=state.limits.faucet and not state.cluster_rpc,
        min_jurors=state.min_jurors,
        issued_at_s=0,
        authority=base58(authority_of(installed, config)),
    )
    terms = admission.with_terms(terms)
    return AddressPublisher(folder, state, terms, "authority" if installed.authority else "treasury", key, warn=warn)


def _invite_warnings(previous_invite: Invite | None, publisher: AddressPublisher, *, must_rejoin: bool) -> list[str]:
    """Return warnings that tell the operator what to do if the invite has changed since the last start."""
    invite = publisher.invite
    record = publisher.exchange.record
    assert invite is not None and record is not None, "it has published"
    if not publisher.has_current_token:
        return ["the invite has a former token, since the authority's key is offline (fix: start once with the key)"]
    if invite.sequence < record.sequence:
        return ["the invite has former addresses, since the authority's key is offline (fix: start once with the key)"]
    if previous_invite is None or previous_invite == invite:
        return []
    if not must_rejoin:
        invite = with_token_of(previous_invite, invite)
        if replace(invite, issued_at_s=previous_invite.issued_at_s) == previous_invite:
            return ["the invite has a new token: give newcomers the new file. Members need to do nothing"]
    if has_only_moved(previous_invite, invite):
        return [
            "the network's addresses have changed. Members follow if they reach one of them, or a member who knows; "
            "send the new invite to the others"
        ]
    if invite.open:
        return ["the settings have changed: members get them with `cyxnode network join ADDRESS` at this node"]
    return ["the invite has changed: send the new file to all members, who join with it again"]


def _join_own_network(admission: Admission) -> list[str]:
    """Make the operator's home a member. Returns a warning if that fails, as for a home in another network."""
    try:
        admission.join_own_network()
    except LocalError as error:
        return [f"this home has not joined its own network: {error.message} (fix: {error.fix})"]
    return []
