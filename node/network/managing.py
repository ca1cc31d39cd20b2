"""The founder's operations on the member list, as plain functions that print nothing.

The list has one writer. If the network runs, its bootstrap node is asked to make the change.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

import trio

from ...client.network.address_record import signer_of
from ...client.network.enrolment import ENROL_TIMEOUT_S, FOUNDER_KEY_FILE
from ...client.network.invite import Invite, parse_invite, read_invite
from ...client.network.member_file import read_list
from ...client.network.roster import load_roster
from ...client.profile import load_key
from ...p2p.addresses import parse_address
from ...p2p.transport import Libp2pTransport
from ...protocol.envelope import codec
from ...protocol.errors import LocalError, PeerUnreachable
from ...protocol.hosts import is_loopback
from ...protocol.members.enrolment import MANAGE_PROTOCOL, ListChange
from ...protocol.members.member_list import Home, MemberList
from ...protocol.problems import Problem
from ...protocol.units import parse_id
from .addresses import peer_address
from .home_names import find_home
from .registry import LIST_FILE, MemberRegistry, is_revoked, share_with_own_home
from .state import CURRENT_INVITE, NetworkFolder, NetworkIsRunning, local_host


@dataclass(frozen=True, slots=True)
class ChangeResult:
    """The list after a change. `invite` is None if the new invite has not been written yet."""

    members: MemberList
    is_running: bool
    invite: Path | None

    @property
    def warning(self) -> Problem | None:
        """What keeps the change from taking full effect, if anything."""
        if not self.is_running:
            text = "the network is stopped, so members have not heard of this and no new invite is written"
            return Problem.with_fix(text, "run `cyxnode network run`")
        if self.invite is None:
            text = "the old invite is revoked, but no new one could be written"
            return Problem.with_fix(text, "start the network once with the authority's key")
        return None


@dataclass(frozen=True, slots=True)
class InviteFile:
    """The file that a founder gives to newcomers. Its text contains the access token."""

    name: str
    text: str = field(repr=False)
    invite: Invite
    warnings: tuple[Problem, ...]  # why a newcomer may be unable to join with it


def valid_invite(home: Path) -> InviteFile:
    """Return the invite of the network that was created in `home`. Raises LocalError if it would enrol nobody."""
    folder = NetworkFolder.of(home)
    members = list_members(home)
    path = folder.path / CURRENT_INVITE
    raw = path.read_bytes()
    invite = parse_invite(raw, str(path))
    if is_revoked(folder, members, invite):
        fix = f"start the network with `cyxnode network run`, with the authority's key in {folder.path}"
        raise LocalError("the last invite is revoked, and no new one has been written", field="invite", fix=fix)
    warnings = []
    if all(is_loopback(parse_address(address).host) for address in invite.bootstrap):
        fix = "create a network for friends with `cyxnode network create`, or run this one with --host ADDRESS"
        text = "this invite has only a loopback address, so no other machine can join with it"
        warnings.append(Problem.with_fix(text, fix))
    if not folder.is_running():
        warnings.append(Problem.with_fix("the network is stopped, so nobody can join now", "run `cyxnode network run`"))
    return InviteFile(folder.invite_path(folder.require()).name, raw.decode(), invite, tuple(warnings))


def list_members(home: Path) -> MemberList:
    """Return the member list of the network that was created in `home`. Raises LocalError if there is none."""
    folder = NetworkFolder.of(home)
    state = folder.require()
    if state.is_open:
        fix = "a node refuses peers with --deny-list; for members only, create a network in another --home"
        raise LocalError(f'the network "{state.name}" is open, and has no member list', field="network", fix=fix)
    if (folder.path / LIST_FILE).exists():
        signer = signer_of(_current_invite(folder))
        if signed := read_list(folder.path / LIST_FILE, parse_id(state.genesis, field="genesis"), signer):
            return signed.content
    fix = "restart it with this release: `cyxnode network run`"
    raise LocalError(f'the network "{state.name}" has no member list yet', field="home", fix=fix)


async def remove_member(home: Path, name: str) -> tuple[Home, ChangeResult]:
    """Remove the member with this name or id, and replace the invite. Raises CyxError."""
    display_names = [(provider.node, provider.name) for provider in load_roster(home).members]
    member = find_home(list_members(home), name, display_names)
    if member.key == load_key(home / FOUNDER_KEY_FILE).node_id:
        raise LocalError(f"{member.name!r} is the founder's own home", field="name", fix="name another member")
    return member, await _change(home, ListChange(remove=member.key))


async def revoke_invite(home: Path) -> ChangeResult:
    """Write a new invite, so that earlier ones stop enrolling. All members stay. Raises CyxError."""
    return await _change(home, ListChange())


async def _change(home: Path, change: ListChange) -> ChangeResult:
    list_members(home)  # This explains a missing list.
    folder = NetworkFolder.of(home)
    state = folder.require()
    previous_token = _current_invite(folder).token
    is_running = not await trio.to_thread.run_sync(_apply_if_stopped, folder, change)
    if is_running:
        await _ask_running_network(folder, change)
    is_outdated = _current_invite(folder).token == previous_token
    return ChangeResult(list_members(home), is_running, None if is_outdated else folder.invite_path(state))


def _apply_if_stopped(folder: NetworkFolder, change: ListChange) -> bool:
    """Change the stored list, or return False if a running network is its writer."""
    try:
        with folder.locked():
            registry = MemberRegistry(folder, folder.require())
            registry.apply(change)
            share_with_own_home(folder, registry.signed)
    except NetworkIsRunning:
        return False
    return True


async def _ask_running_network(folder: NetworkFolder, change: ListChange) -> None:
    state = folder.require()
    signer = signer_of(_current_invite(folder))
    async with Libp2pTransport(load_key(folder.path.parent / FOUNDER_KEY_FILE)).run() as transport:
        try:
            await transport.connect(peer_address(local_host(state.listen), state.peer_port, signer))
            await transport.request(signer, MANAGE_PROTOCOL, codec.encode(change), timeout_s=ENROL_TIMEOUT_S)
        except PeerUnreachable as error:
            text = f"the network did not confirm the change, and may be starting or stopping: {error}"
            raise PeerUnreachable(text, fix="run this command again") from None


def _current_invite(folder: NetworkFolder) -> Invite:
    return read_invite(folder.path / CURRENT_INVITE)
