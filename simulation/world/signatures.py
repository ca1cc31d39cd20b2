"""A record of the signatures that simulated nodes have made, which saves their receivers from verifying them.

An ed25519 signature follows from its key and message, and is valid if that key has made it. Any other signature, such
as a forged one, is really verified. The chain verifies all signatures itself.
"""

from __future__ import annotations

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.identity import KeyPair, verify

SIGNATURES_MAX = 16_384


class SignatureRecord:
    """The latest SIGNATURES_MAX signatures of all nodes, by signer and message."""

    def __init__(self) -> None:
        self.signatures = BoundedDict[tuple[bytes, bytes], bytes](SIGNATURES_MAX)

    def verify(self, signer: bytes, message: bytes, signature: bytes) -> bool:
        """Return whether `signature` is a valid signature of `message` by `signer`."""
        return self.signatures.get((signer, message)) == signature or verify(signer, message, signature)


class RecordedKeyPair(KeyPair):
    """A key that adds its signatures to a record, and takes them from there if it signs a message again."""

    __slots__ = ("_signatures",)

    def __init__(self, seed: bytes, record: SignatureRecord) -> None:
        super().__init__(seed)
        self._signatures = record.signatures

    def sign(self, message: bytes) -> bytes:
        signature = self._signatures.get((self.node_id, message))
        if signature is None:
            signature = self._signatures[self.node_id, message] = super().sign(message)
        return signature
