"""A cache of verified envelopes that all simulated nodes share.

Every node that receives a message decodes it and verifies its signature, and gossip reaches many nodes. The result
depends only on the bytes and the network, so a simulation computes it once. Real nodes share no such cache.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass, field

import msgspec

from ...protocol.envelope.envelope import Signed, open_any
from ...protocol.limits.shared import RESPONSE_MAX_BYTES
from .signatures import SignatureRecord

OPENED_MAX = 16_384


@dataclass(slots=True)
class OpenedMemo:
    """Wraps `open_any` with a cache of the latest OPENED_MAX results. Errors are not cached."""

    signatures: SignatureRecord = field(default_factory=SignatureRecord)
    _cache: OrderedDict[tuple[bytes, bytes], Signed[msgspec.Struct]] = field(default_factory=OrderedDict)

    def __call__(self, data: bytes, genesis: bytes, *, max_bytes: int = RESPONSE_MAX_BYTES) -> Signed[msgspec.Struct]:
        key = (data, genesis)
        signed = self._cache.get(key) if len(data) <= max_bytes else None
        if signed is None:
            signed = self._cache[key] = open_any(data, genesis, max_bytes=max_bytes, verifier=self.signatures.verify)
            if len(self._cache) > OPENED_MAX:
                self._cache.popitem(last=False)
        return signed
