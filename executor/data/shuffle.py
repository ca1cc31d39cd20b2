"""Shuffles examples as a pure function of seed and epoch, so that checkpoints need no RNG state.

The permutation sorts keys from NumPy's raw Philox stream, which is stable across versions, unlike the methods of
`Generator`. A domain prefix separates different uses of one seed.
"""

from __future__ import annotations

import struct
from hashlib import sha256

import numpy as np
from numpy.typing import NDArray


def _digest(domain: bytes, *values: int) -> bytes:
    return sha256(b"cyx/order/" + domain + struct.pack(f"<{len(values)}Q", *values)).digest()


def permutation(seed: int, epoch: int, count: int) -> NDArray[np.int64]:
    """Return the order in which `count` examples are visited in `epoch`."""
    key = int.from_bytes(_digest(b"epoch", seed, epoch, count)[:16], "little")
    return np.argsort(np.random.Philox(key=key).random_raw(count), kind="stable").astype(np.int64)
