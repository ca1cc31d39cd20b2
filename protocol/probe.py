"""The probe that shows whether a juror has computed a claim: an intermediate result, projected by the juror's id.

A juror multiplies the numbers by signs that its key seeds, and sums them into 64 bins. The worker does the same for
each juror. No probe follows from the shown states or from other jurors' probes. A wrong one costs only the fee: the
worker submits that approval last.
"""

from __future__ import annotations

import math
import struct
from hashlib import sha256

PROBE_BINS = 64
PROBE_BYTES = 4 * PROBE_BINS  # float32, little-endian
DISTANCE_MAX = 0.5  # relative to the norm of the worker's probe; all zeros score 1, and a random guess 1.4
_BINS = struct.Struct(f"<{PROBE_BINS}f")


def probe_key(seed: bytes, digest: bytes, juror: bytes) -> bytes:
    """Return the seed of one juror's random signs for a claim."""
    return sha256(b"cyx/probe" + seed + digest + juror).digest()


def probe_matches(expected: bytes, received: bytes) -> bool:
    """Return whether a juror's probe is close to the worker's. Any probe matches where the worker has none."""
    if len(expected) != PROBE_BYTES:
        return True
    expected_bins = _BINS.unpack(expected)
    return len(received) == PROBE_BYTES and math.dist(
        expected_bins, _BINS.unpack(received)
    ) <= DISTANCE_MAX * math.hypot(*expected_bins)
