"""Tells by content which files were edited since an earlier upload, for a job that continues the earlier one.

A worker prefers an uploaded file to the earlier job's version if its time is after the continuation's `submitted_ns`.
So each edited file is sent with a later time, and no other file is.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256

DIGEST_BYTES = 8  # A job's record has one digest for each uploaded file.


def file_digest(path: str, leaves: bytes) -> bytes:
    """Return the digest of a file, given the hashes of its chunks."""
    return sha256(f"{path}\0".encode() + leaves).digest()[:DIGEST_BYTES]


def times_by_content(
    modified_ns: Sequence[int], digests: Sequence[bytes], earlier_digests: bytes, submitted_ns: int
) -> tuple[int, ...]:
    """Return the files' times, each moved to the side of `submitted_ns` that its content calls for.

    `earlier_digests` are those of the earlier upload, joined. A generated file keeps its time of 0.
    """
    earlier = {earlier_digests[start : start + DIGEST_BYTES] for start in range(0, len(earlier_digests), DIGEST_BYTES)}
    return tuple(
        min(time_ns, submitted_ns) if digest in earlier or not time_ns else max(time_ns, submitted_ns + 1)
        for time_ns, digest in zip(modified_ns, digests, strict=True)
    )
