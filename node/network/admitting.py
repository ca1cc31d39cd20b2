"""Decides whom a founder's node and private chain admit: the homes on a member list, or anybody."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from ...client.network.enrolment import home_key, preferred_name
from ...client.network.invite import Invite
from ...client.network.joining import join_network
from ...client.network.open_settings import serve_settings
from ...client.world import SystemClock
from ...ledger.private.access import ANYBODY, OPERATOR, ChainAccess
from ...p2p.members.gate import MemberGate
from ...protocol.members.enrolment import MANAGE_PROTOCOL
from ...protocol.members.greeting import ENROL_PROTOCOL
from ...protocol.members.member_list import SignedList
from ...protocol.units import NodeId
from ...scheduler.peers.service import PresenceService
from .publishing import AddressPublisher
from .registry import MemberRegistry, share_with_own_home
from .state import CURRENT_INVITE, NetworkFolder, NetworkState


class Admission(Protocol):
    """The steps of running a network that depend on whether it has a member list, in the order of their use."""

    def with_terms(self, invite: Invite) -> Invite:
        """Return the invite with what a newcomer needs to be admitted."""

    def guard(self, publisher: AddressPublisher) -> MemberGate | None:
        """Keep the invite and the chain's access tokens current from now on, and return the bootstrap node's gate."""

    def join_own_network(self) -> None:
        """Make the founder's home a member, with its own access to the chain. Raises LocalError."""

    def serve(self, presence: PresenceService, publisher: AddressPublisher) -> None:
        """Answer newcomers on the bootstrap node."""

    def is_local(self, provider: NodeId) -> bool:
        """Return whether a provider is known to belong to the founder's home."""


class ListedAdmission:
    """Admits the homes that have enrolled with the invite."""

    def __init__(
        self,
        folder: NetworkFolder,
        state: NetworkState,
        access: ChainAccess,
        warn: Callable[[str], None],
        *,
        new_invite: bool,
        founder_name: str = "",
    ) -> None:
        self._folder = folder
        self._home = folder.path.parent
        self._access = access
        self._registry = MemberRegistry(folder, state, warn, founder_name)
        self._home_id = home_key(self._home).node_id
        if new_invite:
            self._registry.remove_all()
        access.replace(self._registry.chain_callers())

    def with_terms(self, invite: Invite) -> Invite:
        return self._registry.with_invite_token(invite)

    def guard(self, publisher: AddressPublisher) -> MemberGate:
        registry = self._registry

        def follow_list(_: SignedList) -> None:
            self._access.replace(registry.chain_callers())
            publisher.change_terms(registry.with_invite_token)
            share_with_own_home(self._folder, registry.signed)

        registry.roster.listeners.append(follow_list)
        return MemberGate(registry.roster, SystemClock())

    def join_own_network(self) -> None:
        def enrol() -> str:
            return self._registry.enrol(self._home_id, preferred_name(self._home)).token

        join_network(self._home, self._folder.path / CURRENT_INVITE, verify=False, get_token=enrol)
        share_with_own_home(self._folder, self._registry.signed)

    def serve(self, presence: PresenceService, publisher: AddressPublisher) -> None:
        presence.wire.transport.serve(ENROL_PROTOCOL, self._registry.answer_enrolment)
        presence.wire.transport.serve(MANAGE_PROTOCOL, self._registry.answer_change)

    def is_local(self, provider: NodeId) -> bool:
        roster = self._registry.roster
        return provider in roster.keys_of(roster.home_of(self._home_id) or "")


class OpenAdmission:
    """Admits anybody. The private chain applies its limits per home to each IP address instead."""

    def __init__(self, folder: NetworkFolder, state: NetworkState, access: ChainAccess) -> None:
        self._folder = folder
        self._state = state
        access.replace({state.operator_token: OPERATOR, state.token: ANYBODY})

    def with_terms(self, invite: Invite) -> Invite:
        return replace(invite, open=True, funds=self._state.funds)

    def guard(self, publisher: AddressPublisher) -> None:
        return None

    def join_own_network(self) -> None:
        path = self._folder.path / CURRENT_INVITE
        join_network(self._folder.path.parent, path, verify=False, get_token=lambda: self._state.operator_token)

    def serve(self, presence: PresenceService, publisher: AddressPublisher) -> None:
        serve_settings(presence, lambda: (publisher.signed_invite, publisher.exchange.record))

    def is_local(self, provider: NodeId) -> bool:
        return False
