"""The messages with which a home enrols at the founder's bootstrap node, and the founder changes the member list."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ..envelope import codec
from ..limits.members import HOME_NAME_MAX_CHARS, MEMBER_LIST_MAX_BYTES
from ..messages.fields import Message
from ..messages.members import Voucher
from ..units import Bytes32

MANAGE_PROTOCOL = "/cyx/1/manage"
"""The refusal of an enrolment without the current invite. It is part of the protocol and must never be reworded."""
CREDENTIAL_MAX_BYTES = 16 * 1024
_MESSAGE_MAX_BYTES = MEMBER_LIST_MAX_BYTES + CREDENTIAL_MAX_BYTES + 1024

_RawList = Annotated[bytes, Meta(max_length=MEMBER_LIST_MAX_BYTES)]


class EnrolRequest(Message, frozen=True, kw_only=True):
    """Asks to list the home that has signed `voucher` for the sender, preferably under `name`.

    `credential` is the invite's token, or the whole signed file if the invite has none. `member_list` is the home's
    copy, which brings a founder that was restored from a backup up to date.
    """

    voucher: Voucher
    name: Annotated[str, Meta(min_length=1, max_length=HOME_NAME_MAX_CHARS)]
    credential: Annotated[bytes, Meta(max_length=CREDENTIAL_MAX_BYTES)]
    member_list: _RawList = b""


class EnrolResponse(Message, frozen=True, kw_only=True):
    """A list that names the home, and the home's own access token for a private chain."""

    token: Annotated[str, Meta(pattern=r"\A[0-9a-f]{32}\Z")]
    member_list: _RawList


class ListChange(Message, frozen=True, kw_only=True):
    """The founder's request on MANAGE_PROTOCOL. It replaces the invite, and may name the key of a home to `remove`."""

    remove: Bytes32 | None = None


def decode_request(raw: bytes) -> EnrolRequest:
    """Parse a request to enrol. Raises RemoteError."""
    return codec.decode(raw, EnrolRequest, max_bytes=_MESSAGE_MAX_BYTES)


def decode_response(raw: bytes) -> EnrolResponse:
    """Parse the response to an enrolment. Raises RemoteError."""
    return codec.decode(raw, EnrolResponse, max_bytes=_MESSAGE_MAX_BYTES)


def decode_change(raw: bytes) -> ListChange:
    """Parse a request to change the list. Raises RemoteError."""
    return codec.decode(raw, ListChange, max_bytes=_MESSAGE_MAX_BYTES)
