"""Projects an intermediate result into jurors' probes (`protocol/probe.py`). It runs on the host, so that a key gives
the same signs on every device."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import shake_128

import numpy as np
from torch import Tensor

from ...protocol.probe import PROBE_BINS

_CHUNK = PROBE_BINS << 14  # numbers that leave the device at once


def project(values: Tensor | None, keys: Sequence[bytes]) -> tuple[bytes, ...]:
    """A probe for each key. It is empty where the values could not tell a juror who computed from one who did not."""
    if values is None:
        return (b"",) * len(keys)
    flat = values.detach().reshape(-1)
    bins = np.zeros((len(keys), PROBE_BINS))
    with np.errstate(all="ignore"):
        for start in range(0, len(flat), _CHUNK):
            numbers = flat[start : start + _CHUNK].cpu().float().numpy()
            numbers = np.pad(numbers, (0, -len(numbers) % PROBE_BINS))
            for sums, key in zip(bins, keys, strict=True):
                lots = shake_128(key + start.to_bytes(8, "little")).digest(len(numbers) // 8)
                signs = 1 - 2 * np.unpackbits(np.frombuffer(lots, np.uint8)).view(np.int8)
                sums += (numbers * signs).reshape(-1, PROBE_BINS).sum(0, dtype=np.float64)
        return tuple(one.tobytes() if one.any() and np.isfinite(one).all() else b"" for one in bins.astype("<f4"))
