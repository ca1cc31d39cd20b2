"""The types of ids and amounts, with their parsers and formatters.

Money is an unsigned integer of micro-CYX (10^-6 CYX). Ids are 32 bytes; their text form is base58, as on Solana.
"""

from __future__ import annotations

import re
from decimal import Decimal
from functools import lru_cache
from typing import TYPE_CHECKING, Annotated, Literal, NewType

from base58 import b58decode, b58encode
from msgspec import Meta

from .errors import LocalError
from .limits.shared import AMOUNT_MAX, MICRO, PEERS_KNOWN_MAX

NodeId = NewType("NodeId", bytes)  # an ed25519 public key of 32 bytes: libp2p identity, Solana address and signer
JobId = NewType("JobId", bytes)
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]  # an id or a hash in a message
CidText = Annotated[str, Meta(max_length=128, pattern=r"^b[a-z2-7]{20,120}\Z")]
MicroCyx = NewType("MicroCyx", int)
Lamports = NewType("Lamports", int)
JobKind = Literal["train", "predict", "infer", "converse", "script"]
ListedKind = JobKind | Literal["eval"]  # An evaluation is listed as one job, but is bought as conversations.
Precision = Literal["float32", "bf16"]  # see `protocol/precision.py`
if TYPE_CHECKING:
    Buffer = bytes | memoryview  # large data is a view of a memory-mapped file
else:
    Buffer = bytes  # msgspec encodes both types, but does not accept their union

NOT_BASE58 = re.compile("[^1-9A-HJ-NP-Za-km-z]")  # `b58decode` would ignore whitespace at the end


@lru_cache(maxsize=PEERS_KNOWN_MAX)
def base58(data: bytes) -> str:
    """Encode public bytes as base58 (Bitcoin alphabet). Results are cached, since logs repeat the same ids."""
    return b58encode(data).decode()


def parse_id(text: str, *, field: str) -> bytes:
    """Decode a base58 id of exactly 32 bytes; LocalError names `field` otherwise."""
    if match := NOT_BASE58.search(text[:64]):
        raise LocalError(f"{match[0]!r} is not a base58 character", field=field, fix="copy the id again")
    if len(text) > 64 or len(raw := b58decode(text)) != 32:
        raise LocalError("is not a 32-byte base58 id", field=field, fix="copy the whole id")
    return raw


def parse_cyx(text: str, *, field: str) -> MicroCyx:
    """Parse '12.5' CYX into micro-CYX; at most six decimals, no sign, no exponent."""
    amount = _parse(text, "CYX", 6, field, "write it like 2.5, at most six decimals")
    if amount > AMOUNT_MAX:
        raise LocalError("exceeds the maximum balance", field=field, fix=f"at most {AMOUNT_MAX // MICRO} CYX")
    return MicroCyx(amount)


def amount_text(value: object) -> str:
    """Write an amount without an exponent, which `str(0.00001)` has and amounts may not have."""
    return f"{Decimal(str(value)):f}" if isinstance(value, float) else str(value or "0")


def parse_max_cost(value: object) -> MicroCyx:
    """Parse a cost limit such as 5, "5" or "5 CYX". None gives 0, which means no limit, so zero itself is refused."""
    if value is None:
        return MicroCyx(0)
    amount = parse_cyx(amount_text(value).removesuffix("CYX").strip(), field="max_cost")
    if not amount:
        raise LocalError("is zero, and no job is free", field="max_cost", fix="allow more, or omit it")
    return amount


def parse_sol(text: str, *, field: str) -> Lamports:
    """Parse '0.05' SOL into lamports; at most nine decimals, no sign, no exponent."""
    return Lamports(_parse(text, "SOL", 9, field, "write it like 0.05, at most nine decimals"))


def format_cyx(amount: int) -> str:
    """Format micro-CYX as CYX with six decimals, e.g. 1500000 -> '1.500000'."""
    return _format(amount, 6)


def format_sol(lamports: int) -> str:
    """Format lamports as SOL with nine decimals, e.g. 5000 -> '0.000005000'."""
    return _format(lamports, 9)


def _parse(text: str, unit: str, places: int, field: str, fix: str) -> int:
    """Parse a decimal amount. At most ten digits may precede the point, so that lamports fit into 64 bits."""
    match = re.fullmatch(rf"([0-9]{{1,10}})(?:\.([0-9]{{1,{places}}}))?", text.strip())
    if match is None:
        raise LocalError(f"{text!r} is not an amount in {unit}", field=field, fix=fix)
    return int(match[1] + (match[2] or "").ljust(places, "0"))


def _format(amount: int, places: int) -> str:
    integer_part, remainder = divmod(abs(amount), 10**places)
    return f"{'-' if amount < 0 else ''}{integer_part}.{remainder:0{places}d}"
