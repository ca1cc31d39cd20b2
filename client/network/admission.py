"""Gives a process of a joined home its member gate: the stored list, the home's voucher, and the founder's address."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import structlog
import trio

from ...common.commands import cyxnode_command
from ...ledger.client.routes import token_of
from ...p2p.members.gate import GatedTransport, MemberGate
from ...protocol.errors import CyxError, LocalError
from ...protocol.members.greeting import Greeting, vouch
from ...protocol.members.member_list import SignedList
from ...protocol.members.roster import Roster
from ...protocol.messages.members import Voucher
from ...protocol.ports.members import PUBLIC, Members
from ...protocol.units import NodeId, parse_id
from ..world import SystemClock
from .address_record import signer_of
from .enrolment import InviteRevoked, enrol, home_key
from .invite import Invite
from .member_file import MEMBERS_FILE, read_list, store_list, stored_list
from .membership import current_view, invite_for, joined_invite

STORED_LIST_POLL_S = 1.0
log = structlog.get_logger()


class NotAMember(LocalError):
    """The founder's node does not admit this home or this key."""

    def __init__(self, message: str) -> None:
        fix = f"ask its operator for a new invite, and run `{cyxnode_command('network')} join FILE`"
        super().__init__(message, field="network", fix=fix)


def gate_of(
    home: Path, node: NodeId, program: bytes, *, temporary: bool = False, is_buyer: bool = False
) -> MemberGate | None:
    """Return the gate for a key of `home`, or None unless its network has a member list and this `program`.

    An observer's throwaway key is `temporary`. The transport raises NotAMember if the founder's node refuses the key.
    A buyer on a Solana cluster is only warned, because it must still be able to cancel its jobs and get its money back.
    """
    invite = invite_for(home, program)
    if invite is None or invite.open:
        return None
    only_warns = is_buyer and not token_of(invite.rpc)
    return _HomeAdmission(home, invite, node, temporary, only_warns).gate


def stored_members(home: Path, program: bytes) -> Members:
    """Return the members as `home` has last seen them, for a command that does not connect."""
    invite = invite_for(home, program)
    return PUBLIC if invite is None or invite.open else _stored_roster(home, invite)


def _stored_roster(home: Path, invite: Invite) -> Roster:
    genesis = parse_id(invite.genesis, field="genesis")
    return Roster(genesis, signer_of(invite), stored_list(home, invite), has_faucet=invite.faucet)


async def follow_stored_list(home: Path, roster: Roster) -> None:
    """Adopt the lists that other processes store, until cancelled. The guest of a shared host gets no greetings."""
    while True:
        await trio.sleep(STORED_LIST_POLL_S)
        roster.keep(read_list(home / MEMBERS_FILE, roster.genesis, roster.signer))


class _HomeAdmission:
    """Connects one gate with the files of its home."""

    def __init__(self, home: Path, invite: Invite, node: NodeId, temporary: bool, only_warns: bool) -> None:
        self._home = home
        self._invite = invite
        self._node = node
        self._temporary = temporary
        self._only_warns = only_warns
        self._home_key = home_key(home)
        self._was_admitted = False
        self._last_failure = ""
        self._roster = _stored_roster(home, invite)
        self._roster.listeners.append(self._store)
        self.gate = MemberGate(self._roster, SystemClock(), self._voucher(), self._founder_addresses, self._on_answer)

    def _voucher(self) -> Voucher:
        return vouch(self._home_key, self._node, self._roster.signer, temporary=self._temporary)

    def _joined_invite(self) -> Invite | None:
        """Return the home's newest invite, or None if it has left this network."""
        with suppress(LocalError):  # The home's commands report a damaged invite.
            invite = joined_invite(self._home)
            if invite is not None and invite.fingerprint == self._invite.fingerprint:
                return invite
        return None

    def _store(self, signed: SignedList) -> None:
        if (invite := self._joined_invite()) is not None and signer_of(invite) == self._roster.signer:
            store_list(self._home, invite, signed)

    def _founder_addresses(self) -> tuple[str, ...]:
        """Read the home's files again, which other processes may have updated, and return the founder's addresses."""
        self._invite = self._joined_invite() or self._invite
        if signer_of(self._invite) != self._roster.signer:
            self._roster.start_over(signer_of(self._invite))
            self._roster.own_voucher = self._voucher()
        self._roster.keep(stored_list(self._home, self._invite))
        return current_view(self._home, self._invite).bootstrap

    async def _on_answer(self, transport: GatedTransport, answer: Greeting) -> None:
        """Raise NotAMember if the process has to stop. Any other failure is logged once, and retried each round."""
        try:
            await self._ensure_enrolled(transport, answer)
        except CyxError as error:
            if isinstance(error, NotAMember) and not self._only_warns:
                raise
            if str(error) != self._last_failure:
                self._last_failure = str(error)
                log.warning("this home is not on the member list", network=self._invite.name, cause=str(error))

    async def _ensure_enrolled(self, transport: GatedTransport, answer: Greeting) -> None:
        """Enrol the home if the founder's list lacks it, as if it joined before the network had a list."""
        if answer.standing == "removed":
            raise NotAMember(f'this home was removed from the network "{self._invite.name}"')
        self._was_admitted |= answer.standing == "admitted"
        if answer.standing == "admitted" and self._roster.home_of(self._home_key.node_id):
            return
        try:
            await enrol(self._home, self._invite, transport)
        except InviteRevoked as error:
            if self._was_admitted:
                raise  # A restored founder has not received the newest list yet.
            raise NotAMember(f"this home is not a member, and {error.message}") from None
        await self.gate.exchange.greet(transport, self._roster.signer)
