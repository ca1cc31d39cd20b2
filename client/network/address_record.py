"""The record of a network's current addresses. Its bootstrap node signs it, and any peer may forward it.

The invite names that node's key, so the authority's key can stay offline. A higher sequence number replaces a lower
one, and no clock is involved. The record holds no access token.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import Meta

from ...common.records import CACHE_FIX, read_stored, reporting_damage
from ...ledger.client.routes import routes_of, token_of, with_token
from ...p2p.addresses import parse_address
from ...protocol.envelope import codec
from ...protocol.envelope.identity import KeyPair, verify
from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.shared import ADDRESSES_MAX
from ...protocol.units import NodeId
from .invite import SEQUENCE_MAX, Invite

RECORD_MAX_BYTES = 8 * 1024
_SIGNATURE_BYTES = 64
_SIGNATURE_DOMAIN = b"cyx/addresses/1"


class NetworkAddresses(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The signed content of an address record.

    `rpc` is a private chain's URL without its token, or empty if the invite's URL still applies.
    """

    sequence: Annotated[int, Meta(ge=0, le=SEQUENCE_MAX)]
    rpc: str
    bootstrap: Annotated[tuple[str, ...], Meta(min_length=1, max_length=ADDRESSES_MAX)]


@dataclass(frozen=True, slots=True)
class AddressRecord:
    """Verified addresses, and their signed bytes."""

    addresses: NetworkAddresses
    raw: bytes

    @property
    def sequence(self) -> int:
        return self.addresses.sequence


def signer_of(invite: Invite) -> NodeId:
    """Return the id of the operator's bootstrap node, which signs address records."""
    return parse_address(invite.bootstrap[0]).node


def sign_record(addresses: NetworkAddresses, genesis: str, key: KeyPair) -> AddressRecord:
    body = codec.encode(addresses)
    return AddressRecord(addresses, key.sign(_signed_bytes(genesis, body)) + body)


def open_record(raw: bytes, genesis: str, signer: NodeId) -> AddressRecord:
    """Verify a record's signature, then parse it. Raises RemoteError unless `signer` signed it for this chain."""
    signature = raw[:_SIGNATURE_BYTES]
    body = raw[_SIGNATURE_BYTES:]
    if len(raw) > RECORD_MAX_BYTES or not body or not verify(signer, _signed_bytes(genesis, body), signature):
        raise RemoteError("the address record is not signed by this network's bootstrap node")
    addresses = codec.decode(body, NetworkAddresses, max_bytes=RECORD_MAX_BYTES)
    try:
        if addresses.rpc:
            routes_of(addresses.rpc)
        if any(parse_address(address).node != signer for address in addresses.bootstrap):
            raise RemoteError("the address record names another node")
    except LocalError as error:
        raise RemoteError(f"the address record is damaged: {error.message}") from None
    return AddressRecord(addresses, raw)


def read_record(path: Path, genesis: str, signer: NodeId) -> AddressRecord | None:
    """Read a stored record.

    Returns None if the file is missing, damaged or for another network, since peers can supply the record again.
    """

    def parse(raw: bytes) -> AddressRecord | None:
        try:
            return open_record(raw, genesis, signer)
        except RemoteError:
            codec.decode(
                raw[_SIGNATURE_BYTES:], NetworkAddresses, max_bytes=RECORD_MAX_BYTES
            )  # Another network's passes.
            return None

    with reporting_damage():
        return read_stored(path, parse, CACHE_FIX)
    return None


def with_addresses(invite: Invite, addresses: NetworkAddresses) -> Invite:
    """Return a copy of the invite with these addresses. The URL of a Solana cluster is never replaced."""
    token = token_of(invite.rpc)
    rpc = with_token(addresses.rpc, token) if addresses.rpc and token else invite.rpc
    return msgspec.structs.replace(invite, rpc=rpc, bootstrap=addresses.bootstrap, sequence=addresses.sequence)


def _signed_bytes(genesis: str, body: bytes) -> bytes:
    return _SIGNATURE_DOMAIN + genesis.encode() + b" " + body
