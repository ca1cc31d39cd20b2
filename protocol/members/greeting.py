"""The message with which two peers show that they are members, and compare their member lists."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from ..envelope import codec
from ..envelope.identity import KeyPair, verify
from ..limits.members import MEMBER_LIST_MAX_BYTES
from ..messages.fields import Message, Sig, UInt53
from ..messages.members import Voucher
from ..units import NodeId

MEMBERS_PROTOCOL = "/cyx/1/members"
ENROL_PROTOCOL = "/cyx/1/enrol"
GREETING_MAX_BYTES = MEMBER_LIST_MAX_BYTES + 1024
_SIGNATURE_DOMAIN = b"cyx/voucher/1"

Standing = Literal["admitted", "unlisted", "removed"]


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


def is_valid_voucher(voucher: Voucher, node: NodeId, signer: NodeId) -> bool:
    """Return whether the voucher's home signed it for `node`, on the network whose list `signer` signs."""
    return verify(voucher.home, _signed_bytes(node, signer, voucher.temporary), voucher.signature)


def decode_greeting(raw: bytes) -> Greeting:
    """Parse a peer's greeting. Raises RemoteError."""
    return codec.decode(raw, Greeting, max_bytes=GREETING_MAX_BYTES)


def _signed_bytes(node: NodeId, signer: NodeId, temporary: bool) -> bytes:
    return _SIGNATURE_DOMAIN + signer + node + bytes([temporary])
