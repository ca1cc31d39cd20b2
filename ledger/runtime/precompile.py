"""Builds and parses instructions of the Ed25519 precompile.

The escrow program trusts the signatures that the precompile verifies directly before its own instruction.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from solders.instruction import Instruction

from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.shared import ID_BYTES, SIGNATURE_BYTES
from .addresses import ED25519_PRECOMPILE

SELF = 0xFFFF  # instruction index by which the precompile means its own data
_ENTRY = struct.Struct("<7H")


@dataclass(frozen=True, slots=True)
class SignedMessage:
    """A message with its signature and the signer's 32-byte public key."""

    signer: bytes
    signature: bytes
    message: bytes


def ed25519(statements: Sequence[SignedMessage]) -> Instruction:
    """Build one self-contained precompile instruction that verifies all statements. Equal messages are stored once."""
    start = 2 + _ENTRY.size * len(statements)
    body = b""
    messages = b""
    messages_at = start + (ID_BYTES + SIGNATURE_BYTES) * len(statements)
    message_offsets: dict[bytes, int] = {}
    head = bytes([len(statements), 0])
    for statement in statements:
        if len(statement.signature) != SIGNATURE_BYTES:
            raise LocalError("is not 64 bytes", field="signatures", fix="pass raw ed25519 signatures")
        if len(statement.signer) != ID_BYTES:
            raise LocalError("is not 32 bytes", field="signatures", fix="pass raw ed25519 keys")
        if statement.message not in message_offsets:
            message_offsets[statement.message] = messages_at + len(messages)
            messages += statement.message
        offset = start + len(body)
        head += _ENTRY.pack(
            offset + ID_BYTES, SELF, offset, SELF, message_offsets[statement.message], len(statement.message), SELF
        )
        body += statement.signer + statement.signature
    return Instruction(ED25519_PRECOMPILE, head + body + messages, [])


def statements_in(data: bytes) -> list[SignedMessage]:
    """Return the signed messages contained in a precompile instruction. Raises RemoteError if it is truncated."""
    statements = []
    for number in range(data[0] if data else 0):
        try:
            signature_at, signature_index, key_at, key_index, message_at, size, message_index = _ENTRY.unpack_from(
                data, 2 + _ENTRY.size * number
            )
        except struct.error:
            raise RemoteError("an instruction of the Ed25519 precompile is cut short") from None
        parts = (
            data[key_at : key_at + ID_BYTES],
            data[signature_at : signature_at + SIGNATURE_BYTES],
            data[message_at : message_at + size],
        )
        is_self_contained = (signature_index, key_index, message_index) == (SELF, SELF, SELF)
        if is_self_contained and [len(part) for part in parts] == [ID_BYTES, SIGNATURE_BYTES, size]:
            statements.append(SignedMessage(*parts))
    return statements
