"""The message with which two peers show that they are members, and compare their member lists."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from ..envelope import codec
from ..envelope.identity import KeyPair, verify
from ..limits.members import MEMBER_LIST_MAX_BYTES
from ..messages.fields import Message, Sig, UInt53
from ..units import Bytes32, NodeId

MEMBERS_PROTOCOL = "/cyx/1/members"
ENROL_PROTOCOL = "/cyx/1/enrol"
GREETING_MAX_BYTES = MEMBER_LIST_MAX_BYTES + 1024
_SIGNATURE_DOMAIN = b"cyx/voucher/1"

Standing = Literal["admitted", "unlisted", "removed"]


class Voucher(Message, frozen=True, kw_only=True):
    """A home's signature over one of its keys. A `temporary` key, such as an observer's, is never listed."""

    home: Bytes32
    temporary: bool
    signature: Sig

    def is_valid(self, node: NodeId, signer: NodeId) -> bool:
        """Return whether the home signed this for `node`, on the network whose list `signer` signs."""
        return verify(self.home, _signed_bytes(node, signer, self.temporary), self.signature)


class Greeting(Message, frozen=True, kw_only=True):
    """The request and the response on MEMBERS_PROTOCOL. The connection authenticates its sender.

    `version` is that of the sender's list. The list itself is attached only for an admitted peer that has an older one.
    `standing` is that of the receiver, by the sender's list.
    """

    version: tuple[UInt53, Sig] | None = None
    voucher: Voucher | None = None
    standing: Standing = "admitted"
    member_list: Annotated[bytes, Meta(max_length=MEMBER_LIST_MAX_BYTES)] = b""


def vouch(home_key: KeyPair, node: NodeId, signer: NodeId, *, temporary: bool = False) -> Voucher:
    """Sign that `node` belongs to this home, on the network whose list `signer` signs."""
    signature = home_key.sign(_signed_bytes(node, signer, temporary))
    return Voucher(home=home_key.node_id, temporary=temporary, signature=signature)


def decode_greeting(raw: bytes) -> Greeting:
    """Parse a peer's greeting. Raises RemoteError."""
    return codec.decode(raw, Greeting, max_bytes=GREETING_MAX_BYTES)


def _signed_bytes(node: NodeId, signer: NodeId, temporary: bool) -> bytes:
    return _SIGNATURE_DOMAIN + signer + node + bytes([temporary])
