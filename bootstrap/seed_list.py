"""A signed, expiring list of bootstrap addresses, which can be distributed over any channel.

The JSON file holds the list, its signer, and a signature over SEEDS_DOMAIN and the list's canonical bytes. The user
names the publisher's key. A list that another key signed, that was modified or that has expired is refused.
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ..common.files import write_atomically
from ..p2p.addresses import parse_address
from ..p2p.limits.discovery import SEED_FILE_MAX_BYTES, SEEDS_MAX, UNIX_S_MAX
from ..protocol.causes import shortened
from ..protocol.envelope import codec
from ..protocol.envelope.identity import KeyPair, verify
from ..protocol.errors import LocalError, file_errors
from ..protocol.limits.shared import ADDRESS_MAX_CHARS
from ..protocol.units import base58, parse_id

SEEDS_DOMAIN = b"cyx/seeds/1"
_REFETCH_FIX = "fetch the file again from its publisher"


class SeedList(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Bootstrap addresses with their peer ids, and the times of signing and expiry in Unix seconds."""

    kind: Literal["cyxnode bootstrap list 1"] = "cyxnode bootstrap list 1"
    addresses: Annotated[
        tuple[Annotated[str, Meta(max_length=ADDRESS_MAX_CHARS)], ...], Meta(min_length=1, max_length=SEEDS_MAX)
    ]
    signed_at_s: Annotated[int, Meta(ge=0, le=UNIX_S_MAX)]
    expires_at_s: Annotated[int, Meta(ge=0, le=UNIX_S_MAX)]


class _SeedFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    list: SeedList
    signer: str
    signature: str


def sign_seed_list(key: KeyPair, addresses: Sequence[str], now_s: int, lifetime_s: int) -> bytes:
    """Sign a list of addresses and return the file's content. Raises LocalError for an invalid address."""
    seeds = SeedList(addresses=_validate_addresses(addresses), signed_at_s=now_s, expires_at_s=now_s + lifetime_s)
    signature = key.sign(_signed_bytes(seeds))
    file = _SeedFile(list=seeds, signer=base58(key.node_id), signature=signature.hex())
    return msgspec.json.format(msgspec.json.encode(file), indent=1) + b"\n"


def open_seed_list(raw: bytes, publisher: bytes, now_s: int) -> SeedList:
    """Decode a list. Raises LocalError unless the 32-byte key `publisher` signed it and it has not expired."""
    if len(raw) > SEED_FILE_MAX_BYTES:
        raise LocalError(f"is larger than {SEED_FILE_MAX_BYTES} bytes", field="seeds", fix=_REFETCH_FIX)
    try:
        file = msgspec.json.decode(raw, type=_SeedFile)
        signature = bytes.fromhex(file.signature)
    except (ValueError, msgspec.DecodeError, RecursionError) as error:
        raise LocalError(shortened(f"is not a bootstrap list: {error}", 200), field="seeds", fix=_REFETCH_FIX) from None
    if file.signer != base58(publisher):
        fix = f"check --seeds-key, or {_REFETCH_FIX}"
        raise LocalError(f"is signed by {file.signer[:64]!r}, not by {base58(publisher)}", field="seeds", fix=fix)
    if not verify(publisher, _signed_bytes(file.list), signature):
        raise LocalError("was changed after it was signed", field="seeds", fix=_REFETCH_FIX)
    if now_s >= file.list.expires_at_s:
        days = (now_s - file.list.expires_at_s) // 86_400
        raise LocalError(f"expired {days} days ago", field="seeds", fix=f"{_REFETCH_FIX}, or remove --seeds")
    _validate_addresses(file.list.addresses)
    return file.list


def read_seed_list(path: Path, publisher: str, now_s: int) -> SeedList:
    """Read a list from a file, and verify it against the base58 key `publisher`."""
    key = parse_id(publisher, field="seeds_key")
    with file_errors(path, field="seeds", fix="give the path of a bootstrap list"), path.open("rb") as file:
        raw = file.read(SEED_FILE_MAX_BYTES + 1)
    return open_seed_list(raw, key, now_s)


def write_seed_list(path: Path, raw: bytes) -> None:
    """Write a list atomically, so that a reader sees either the old file or the new one."""
    with file_errors(path, field="out", fix="choose a writable path"):
        write_atomically(path, raw)


def _signed_bytes(seeds: SeedList) -> bytes:
    return SEEDS_DOMAIN + codec.encode(seeds)


def _validate_addresses(addresses: Sequence[str]) -> tuple[str, ...]:
    if not 0 < len(addresses) <= SEEDS_MAX:
        fix = f"give 1 to {SEEDS_MAX} addresses"
        raise LocalError(f"a list cannot have {len(addresses)} addresses", field="addresses", fix=fix)
    for address in addresses:
        parse_address(address)
    return tuple(addresses)
