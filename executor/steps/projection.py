"""Computes jurors' probes, which are keyed random projections of an intermediate result.

See `protocol/probe.py`. This runs on the host, so that a key gives the same signs on every device.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import shake_128

import numpy as np
from torch import Tensor

from ...protocol.probe import PROBE_BINS

_CHUNK = PROBE_BINS << 14  # elements copied from the device at a time


def project(values: Tensor | None, keys: Sequence[bytes]) -> tuple[bytes, ...]:
    """Return one probe per key.

    A probe is empty if it is all zero or not finite, because a juror could then guess it without computing.
    """
    if values is None:
        return (b"",) * len(keys)
    flat = values.detach().reshape(-1)
    bins = np.zeros((len(keys), PROBE_BINS))
    with np.errstate(all="ignore"):
        for start in range(0, len(flat), _CHUNK):
            chunk = flat[start : start + _CHUNK].cpu().float().numpy()
            chunk = np.pad(chunk, (0, -len(chunk) % PROBE_BINS))
            for sums, key in zip(bins, keys, strict=True):
                random_bytes = shake_128(key + start.to_bytes(8, "little")).digest(len(chunk) // 8)
                signs = 1 - 2 * np.unpackbits(np.frombuffer(random_bytes, np.uint8)).view(np.int8)
                sums += (chunk * signs).reshape(-1, PROBE_BINS).sum(0, dtype=np.float64)
        return tuple(
            probe.tobytes() if probe.any() and np.isfinite(probe).all() else b"" for probe in bins.astype("<f4")
        )
