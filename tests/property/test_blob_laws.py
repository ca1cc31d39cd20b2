"""A blob's CID depends only on its bytes, however they are chunked, and the bytes read back unchanged."""

from __future__ import annotations

import itertools
import random

import trio
from hypothesis import given
from hypothesis import strategies as some

from cyxnode.p2p.store.store import memory_store
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of, cid_of_leaves, leaf_of
from cyxnode.simulation.world.clock import VirtualClock

NEAR_CHUNKS = some.integers(0, 4).flatmap(
    lambda chunks: some.integers(-2, 2).map(lambda more: max(0, chunks * CHUNK_BYTES + more))
)
KNOWN = {
    b"": "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku",
    b"hello world\n": "bafkreifjjcie6lypi6ny7amxnfftagclbuxndqonfipmb64f2km2devei4",
    bytes(10 * CHUNK_BYTES): "bafybeigfyaw4ad5kzn7in42ndr4kdqat4zwtuqmzumn7aqddk3hp5ve4k4",
    bytes(CHUNK_BYTES) * 175 + b"end": "bafybeifgy3h5fisfyqjg3paqh3un5jkeojwpztc3szllt6ldj3nwhtbwdy",
}
"""From `ipfs add --cid-version=1 --raw-leaves`, and from an independent importer."""


async def _stored(pieces: list[bytes]) -> tuple[str, bytes | None, tuple[int, bytes] | None]:
    store = memory_store(2**30, VirtualClock())
    cid = await store.put(iter(pieces), until_ms=2**50)
    return cid, await store.read(cid), store.leaves(cid)


def test_cids_match_known_ipfs_values() -> None:
    for data, cid in KNOWN.items():
        assert trio.run(_stored, [data])[:2] == (cid, data)


@given(
    size=NEAR_CHUNKS | some.integers(0, 3 * CHUNK_BYTES),
    seed=some.integers(0, 2**32),
    cuts=some.lists(some.floats(0, 1)),
)
def test_input_chunking_changes_neither_cid_nor_content(size: int, seed: int, cuts: list[float]) -> None:
    data = random.Random(seed).randbytes(size)
    ends = [0, *sorted(round(cut * size) for cut in cuts), size]
    cid, content, stored_leaves = trio.run(_stored, [data[start:end] for start, end in itertools.pairwise(ends)])
    assert (cid, content) == (cid_of(data), data)
    leaves = b"".join(leaf_of(data[start : start + CHUNK_BYTES]) for start in range(0, max(1, size), CHUNK_BYTES))
    assert stored_leaves == (size, leaves) and cid_of_leaves(leaves, size) == cid
