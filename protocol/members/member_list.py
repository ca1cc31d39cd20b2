"""The member list: a network's keys, grouped by home.

The founder's bootstrap node signs it, and any member may pass it on. A higher sequence number replaces a lower one, and
no clock is involved.

A removal raises the sequence number by much more than an addition does. Otherwise, after the founder is restored from a
backup, a removed member could add keys until the restored list outranked its removal.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from ..envelope import codec
from ..envelope.identity import KeyPair, verify
from ..errors import LocalError, RemoteError
from ..limits import members as limits
from ..limits.shared import SIGNATURE_BYTES
from ..messages.fields import Message, UInt53
from ..units import Bytes32, NodeId

_SIGNATURE_DOMAIN = b"cyx/members/1"
_REVOCATION_STEP = 10**9
_ENROLMENT_STEP = 10**5


class Home(Message, frozen=True, kw_only=True):
    """One member. Its own `key` vouches for its identities, of which the founder's node has met those in `keys`."""

    name: Annotated[str, Meta(min_length=1, max_length=limits.HOME_NAME_MAX_CHARS)]
    key: Bytes32
    keys: Annotated[tuple[Bytes32, ...], Meta(max_length=limits.KEYS_PER_HOME_MAX)] = ()
    enrolled_at_s: UInt53 = 0

    @property
    def all_keys(self) -> tuple[NodeId, ...]:
        return tuple(map(NodeId, (self.key, *self.keys)))


class MemberList(Message, frozen=True, kw_only=True):
    """The signed content. `removed` ends with the latest removal."""

    sequence: UInt53 = 0
    closed: bool  # Nothing reads it, but the signature of every stored list covers it.
    homes: Annotated[tuple[Home, ...], Meta(max_length=limits.HOMES_MAX)] = ()
    removed: Annotated[tuple[Home, ...], Meta(max_length=limits.REMOVED_HOMES_MAX)] = ()
    invite_salt: Annotated[bytes, Meta(max_length=16)] = b""  # the founder derives the invite's token from this

    def with_home(self, home: Home) -> MemberList:
        """Return the list with `home` added, or in place of the home with its key. That undoes a removal."""
        homes = {other.key: other for other in (*self.homes, home)}
        removed = tuple(other for other in self.removed if other.key != home.key)
        return replace(self, homes=tuple(homes.values()), removed=removed)

    def without_home(self, home: Home) -> MemberList:
        """Return the list after the removal of `home`."""
        homes = tuple(other for other in self.homes if other.key != home.key)
        return replace(self, homes=homes, removed=(*self.removed, home)[-limits.REMOVED_HOMES_MAX :])

    def sequence_after(self, previous: MemberList) -> int:
        """Return the sequence number that this list needs to replace `previous`.

        A revocation counts for more than any number of enrolments, and an enrolment for more than new keys. A founder
        restored from a backup therefore cannot outrank a removal that it has not heard of by admitting others.
        """
        home_keys = {home.key for home in self.homes}
        previous_keys = {home.key for home in previous.homes}
        if previous_keys - home_keys or self.invite_salt != previous.invite_salt:
            return previous.sequence + _REVOCATION_STEP
        return previous.sequence + (_ENROLMENT_STEP if home_keys - previous_keys else 1)

    def with_removals_of(self, other: MemberList) -> MemberList:
        """Return the list without the homes that `other` has removed, unless they have enrolled again since."""
        enrolments = {(home.key, home.enrolled_at_s) for home in other.removed}
        content = self
        for home in self.homes:
            if (home.key, home.enrolled_at_s) in enrolments:
                content = replace(content.without_home(home), invite_salt=other.invite_salt)
        return content


@dataclass(frozen=True, slots=True)
class SignedList:
    """A verified member list, and its signed bytes."""

    content: MemberList
    raw: bytes

    @property
    def version(self) -> tuple[int, bytes]:
        """The order of lists. The signature breaks a tie, which a founder restored from a backup can cause."""
        return self.content.sequence, self.raw[:SIGNATURE_BYTES]


def sign_list(content: MemberList, genesis: bytes, key: KeyPair) -> SignedList:
    """Sign a list. Raises LocalError for one that members would refuse."""
    body = codec.encode(content)
    try:
        return open_list(key.sign(_SIGNATURE_DOMAIN + genesis + body) + body, genesis, key.node_id)
    except RemoteError as error:
        fix = f"list at most {limits.HOMES_MAX} homes, each with its own name and keys"
        raise LocalError(str(error), field="members", fix=fix) from None


def open_list(raw: bytes, genesis: bytes, signer: NodeId) -> SignedList:
    """Verify a list's signature, then parse it. Raises RemoteError unless `signer` signed it for this chain."""
    signature = raw[:SIGNATURE_BYTES]
    body = raw[SIGNATURE_BYTES:]
    if len(raw) > limits.MEMBER_LIST_MAX_BYTES or not verify(signer, _SIGNATURE_DOMAIN + genesis + body, signature):
        raise RemoteError("the member list is not signed by this network's bootstrap node")
    return SignedList(decode_list(body), raw)


def decode_list(body: bytes) -> MemberList:
    """Parse the content of a list. Raises RemoteError."""
    content = codec.decode(body, MemberList, max_bytes=limits.MEMBER_LIST_MAX_BYTES)
    if not all(home.name.isprintable() for home in content.homes + content.removed):
        raise RemoteError("the member list has a name that cannot be printed")
    if len({home.name for home in content.homes}) < len(content.homes):
        raise RemoteError("the member list has two homes with the same name")
    keys = [key for home in content.homes for key in set(home.all_keys)]
    if len(set(keys)) < len(keys):
        raise RemoteError("the member list has the same key in two homes")
    return content
