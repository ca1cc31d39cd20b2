"""A node's ed25519 key pair, and the check of a signature.

The 32 bytes of the public key are the node's id. The same key is its libp2p identity, its Solana address and the key
that signs its messages. The peer on a connection, the author of a bid and the owner of a stake can therefore be
compared directly, and no certificate has to link them.
"""

from __future__ import annotations

import os
from typing import Self

from nacl.exceptions import BadSignatureError
from nacl.signing import SigningKey, VerifyKey

from ..units import NodeId, base58


class KeyPair:
    """A signing key. Its secret is never printed; `seed` hands it to an adapter that must sign by itself."""

    __slots__ = ("_key", "node_id")

    def __init__(self, seed: bytes) -> None:
        self._key = SigningKey(seed)
        self.node_id = NodeId(bytes(self._key.verify_key))

    @classmethod
    def generate(cls) -> Self:
        """Generate a key from the operating system's random source."""
        return cls(os.urandom(32))

    def __repr__(self) -> str:
        return f"KeyPair({base58(self.node_id)})"

    @property
    def seed(self) -> bytes:
        """The 32 secret bytes, for libp2p and Solana adapters only."""
        return bytes(self._key)

    def sign(self, message: bytes) -> bytes:
        """Return the 64-byte ed25519 signature of `message`."""
        return bytes(self._key.sign(message).signature)


def verify(signer: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether `signature` is a valid signature of `message` by `signer`. Malformed input gives False."""
    try:
        VerifyKey(signer).verify(message, signature)
    except (BadSignatureError, ValueError, TypeError):
        return False
    return True
