"""The founder's side of membership: enrols and removes homes, and derives the access tokens from the member list.

The signed list is the only state. A removal is thus one atomic write, and a founder that was restored from a backup
gets the tokens right by adopting the members' list.
"""

from __future__ import annotations

import hmac
import secrets
import time
from collections.abc import Callable
from contextlib import suppress

from msgspec.structs import replace

from ...client.network.enrolment import FOUNDER_KEY_FILE, Enrolment, home_key, invite_token, preferred_name
from ...client.network.invite import Invite, parse_invite, read_invite
from ...client.network.member_file import read_list, store_list
from ...client.network.membership import joined_invite
from ...client.profile import identity, load_key, save_key
from ...common.files import set_aside
from ...ledger.client.routes import with_token
from ...ledger.private.access import INVITEE, OPERATOR
from ...protocol.envelope import codec
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError, Refusal, RemoteError, RevokedInvite
from ...protocol.limits.members import HOMES_MAX
from ...protocol.members.enrolment import EnrolResponse, ListChange, decode_change, decode_request
from ...protocol.members.greeting import is_valid_voucher
from ...protocol.members.member_list import Home, MemberList, SignedList, open_list, sign_list
from ...protocol.members.roster import Roster
from ...protocol.units import NodeId, base58, parse_id
from .home_names import unique_name
from .notices import log_warning
from .state import CURRENT_INVITE, NetworkFolder, NetworkState, write_private

LIST_FILE = "signed.members"
_SALT_BYTES = 16


class MemberRegistry:
    """Changes a network's member list. Only the process that holds the folder's lock may create one.

    A network without a stored list gets one with the founder's home. If the network is older than member lists, that
    list has no salt, which means that the invites from before it enrol their holders until the first revocation.
    """

    def __init__(
        self,
        folder: NetworkFolder,
        state: NetworkState,
        warn: Callable[[str], None] = log_warning,
        founder_name: str = "",
    ) -> None:
        self._warn = warn
        self._folder = folder
        self._state = state
        self._key, _ = identity(folder.path, "bootstrap", None)
        home = folder.path.parent
        if not (home / FOUNDER_KEY_FILE).exists():
            save_key(home / FOUNDER_KEY_FILE, home_key(home))
        self._founder = load_key(home / FOUNDER_KEY_FILE).node_id
        genesis = parse_id(state.genesis, field="genesis")
        self._stored = read_list(folder.path / LIST_FILE, genesis, self._key.node_id)
        self.roster = Roster(genesis, self._key.node_id, self._stored, signing_key=self._key)
        self.roster.listeners.append(self._store_or_warn)
        if self._stored is None:
            with suppress(OSError):  # A new network has no list, and `_commit` reports a folder that is not writable.
                path = set_aside(folder.path / LIST_FILE, ".damaged")
                fix = "check the members with `cyxnode network status`, and send the new invite to missing ones"
                warn(f"the member list is damaged, and is kept as {path} (fix: {fix})")
            salt = b"" if state.predates_list else secrets.token_bytes(_SALT_BYTES)
            self._commit(MemberList(closed=True, invite_salt=salt))
        self.enrol(self._founder, preferred_name(home, founder_name))

    @property
    def signed(self) -> SignedList:
        assert self.roster.signed is not None, "the constructor has loaded or created a list"
        return self.roster.signed

    @property
    def members(self) -> MemberList:
        return self.signed.content

    def enrol(self, key: bytes, name: str) -> Enrolment:
        """List the home with this key, unless it is listed. Raises LocalError if the list cannot take it."""
        if self._home(key) is None:
            if len(self.members.homes) >= HOMES_MAX:
                fix = "ask its founder to remove one with `cyxnode network remove NAME`"
                raise LocalError(f"the network has its maximum of {HOMES_MAX} members", field="invite", fix=fix)
            # The time tells this enrolment from the one that was removed, even if the clock has been set back.
            earliest_s = next((home.enrolled_at_s + 1 for home in self.members.removed if home.key == key), 0)
            home = Home(
                name=unique_name(self.members, key, name), key=key, enrolled_at_s=max(int(time.time()), earliest_s)
            )
            self._commit(self.members.with_home(home))
        return Enrolment(self._token(b"home", key), self.signed)

    def apply(self, change: ListChange) -> None:
        """Revoke the invite, and remove the home that `change` names. Raises LocalError."""
        home = None if change.remove is None else self._home(change.remove)
        self._revoke_invite(self.members if home is None else self.members.without_home(home))

    def remove_all(self) -> None:
        """Revoke the invite and remove every home but the founder's."""
        members = self.members
        for home in members.homes:
            if home.key != self._founder:
                members = members.without_home(home)
        self._revoke_invite(members)

    def chain_callers(self) -> dict[str, str]:
        """Return the private chain's callers by their access tokens."""
        callers = {self._token(b"home", home.key): base58(home.key) for home in self.members.homes}
        callers[self._state.operator_token] = OPERATOR
        if self._home(self._founder) is not None:
            callers[self._token(b"home", self._founder)] = OPERATOR
        return callers | {self._invite_token(): INVITEE}

    def with_invite_token(self, invite: Invite) -> Invite:
        """Return the invite with the current token."""
        token = self._invite_token()
        return replace(
            invite, token=token, rpc=invite.rpc if self._state.cluster_rpc else with_token(invite.rpc, token)
        )

    async def answer_enrolment(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a request on ENROL_PROTOCOL. A stranger's request costs at most three signature checks."""
        request = decode_request(payload)
        if not is_valid_voucher(request.voucher, peer, self.roster.signer):
            raise Refusal("the request is not signed by its home")
        if request.member_list:
            with suppress(RemoteError):
                self.roster.keep(open_list(request.member_list, self.roster.genesis, self.roster.signer))
        if self._home(request.voucher.home) is None and not self._is_invited(request.credential):
            raise RevokedInvite("this invite was revoked")
        try:
            enrolment = self.enrol(request.voucher.home, request.name)
        except LocalError as error:
            raise Refusal(error.message) from None
        return codec.encode(EnrolResponse(token=enrolment.token, member_list=enrolment.member_list.raw))

    async def answer_change(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a request on MANAGE_PROTOCOL, and return the new list."""
        if peer != self._founder:
            raise Refusal("only the founder may change the member list")
        try:
            self.apply(decode_change(payload))
        except LocalError as error:
            raise Refusal(str(error)) from None
        return self.signed.raw

    def _home(self, key: bytes) -> Home | None:
        return next((home for home in self.members.homes if home.key == key), None)

    def _is_invited(self, credential: bytes) -> bool:
        tokens = (self._invite_token(), self._shared_token())
        if any(hmac.compare_digest(credential, token.encode()) for token in tokens):
            return True
        if self.members.invite_salt or not self._state.cluster_rpc:
            return False
        # Before release 0.5.0 a cluster's invite had no token, but only its holders know its signature.
        try:
            own_invite = read_invite(self._folder.path / CURRENT_INVITE)
            return parse_invite(credential, "the invite").fingerprint == own_invite.fingerprint
        except LocalError:
            return False

    def _invite_token(self) -> str:
        return self._token(b"invite", self.members.invite_salt)

    def _shared_token(self) -> str:
        """Return the token of an invite in the format from before release 0.5.0. It enrols, but opens no chain."""
        salt = self.members.invite_salt
        return self._token(b"shared", salt) if salt else self._state.token

    def _token(self, purpose: bytes, subject: bytes) -> str:
        return _derive_token(self._key, purpose, subject)

    def _revoke_invite(self, members: MemberList) -> None:
        self._commit(replace(members, invite_salt=secrets.token_bytes(_SALT_BYTES)))

    def _commit(self, members: MemberList) -> None:
        """Sign a changed list, and store it before it takes effect. Raises LocalError."""
        sequence = members.sequence_after(self.members) if self.roster.signed else 1
        signed = sign_list(replace(members, sequence=sequence), self.roster.genesis, self._key)
        self._store(signed)
        self.roster.keep(signed)

    def _store(self, signed: SignedList) -> None:
        if signed is not self._stored:
            write_private(self._folder.path / LIST_FILE, signed.raw, "home")
            self._stored = signed

    def _store_or_warn(self, _: SignedList) -> None:
        try:
            self._store(self.signed)
        except LocalError as error:
            self._warn(f"the member list was not stored: {error}")


def _derive_token(key: KeyPair, purpose: bytes, subject: bytes) -> str:
    return hmac.digest(key.seed, b"cyx/token/" + purpose + b"/" + subject, "sha256")[:16].hex()


def is_revoked(folder: NetworkFolder, members: MemberList, invite: Invite) -> bool:
    """Return whether one of the network's own invites no longer enrols. A list without a salt has revoked none."""
    key, _ = identity(folder.path, "bootstrap", None)
    tokens = [_derive_token(key, purpose, members.invite_salt) for purpose in (b"invite", b"shared")]
    return bool(members.invite_salt) and invite_token(invite) not in tokens


def share_with_own_home(folder: NetworkFolder, signed: SignedList) -> None:
    """Give the list to the commands of the founder's home, unless that home belongs to another network."""
    with suppress(LocalError):  # The home's commands report a damaged invite.
        invite = joined_invite(folder.path.parent)
        if invite is not None and invite.fingerprint == read_invite(folder.path / CURRENT_INVITE).fingerprint:
            store_list(folder.path.parent, invite, signed)
