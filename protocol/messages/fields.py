"""The bounded field types and the base classes of all messages.

Money is micro-CYX; `Micro` and `Ppm` are fixed point with scale 10^6; points in time are Unix ms.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ..limits import shared as limits
from ..units import Bytes32

COUNT_MAX = 2**31 - 1
Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
Ppm = Annotated[int, Meta(ge=0, le=limits.MICRO)]
Amount = Annotated[int, Meta(ge=0, le=limits.AMOUNT_MAX)]
UInt53 = Annotated[int, Meta(ge=0, le=2**53)]
Micro = Annotated[int, Meta(ge=-(2**53), le=2**53)]
Text = Annotated[str, Meta(max_length=limits.TEXT_MAX_CHARS)]
Word = Annotated[str, Meta(max_length=64)]
Sig = Annotated[bytes, Meta(min_length=limits.SIGNATURE_BYTES, max_length=limits.SIGNATURE_BYTES)]
Address = Annotated[str, Meta(max_length=limits.ADDRESS_MAX_CHARS)]
Addresses = Annotated[tuple[Address, ...], Meta(max_length=limits.ADDRESSES_MAX)]
Evidence = Annotated[bytes, Meta(max_length=limits.GOSSIP_MESSAGE_MAX_BYTES)]  # the bytes of another envelope


class Message(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The base class of all messages."""


class JobMessage(Message, frozen=True):
    """The base class of messages about one job, whose id is their first field."""

    job: Bytes32
