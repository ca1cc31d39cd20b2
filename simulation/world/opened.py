"""A cache of verified envelopes and gossip messages that all simulated nodes share.

Every node that receives a message decodes it and verifies its signature, and gossip reaches many nodes. The result
depends only on the bytes and the network, so a simulation computes it once. Real nodes share no such cache.
"""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import Signed, open_any
from ...protocol.envelope.gossip import Bundle, open_bundle
from ...protocol.limits.shared import RESPONSE_MAX_BYTES
from ...protocol.messages.fields import Message
from .signatures import SignatureRecord

OPENED_MAX = 16_384
BUNDLES_MAX = 4_096  # A message reaches all nodes within seconds.
Kinds = tuple[type[Message], ...]


@dataclass(slots=True)
class OpenedMemo:
    """Wraps `open_any` and `open_bundle` with caches of their latest results. Errors are not cached."""

    signatures: SignatureRecord = field(default_factory=SignatureRecord)
    _envelopes: BoundedDict[tuple[bytes, bytes], Signed[msgspec.Struct]] = field(
        default_factory=lambda: BoundedDict(OPENED_MAX)
    )
    _bundles: BoundedDict[tuple[bytes, bytes, Kinds], Bundle] = field(default_factory=lambda: BoundedDict(BUNDLES_MAX))

    def __call__(self, data: bytes, genesis: bytes, *, max_bytes: int = RESPONSE_MAX_BYTES) -> Signed[msgspec.Struct]:
        key = (data, genesis)
        signed = self._envelopes.get(key) if len(data) <= max_bytes else None
        if signed is None:
            signed = open_any(data, genesis, max_bytes=max_bytes, verifier=self.signatures.verify)
            self._envelopes[key] = signed
        return signed

    def open_bundle(self, data: bytes, genesis: bytes, kinds: Kinds) -> Bundle:
        key = (data, genesis, kinds)
        bundle = self._bundles.get(key)
        if bundle is None:
            bundle = self._bundles[key] = open_bundle(data, genesis, kinds, self)
        return bundle
