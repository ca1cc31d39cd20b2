"""Blobs and checkpoints between a node and its machines."""

from __future__ import annotations

import os
import socket
import tracemalloc
from itertools import pairwise

import pytest
import trio

from cyxnode.executor.sandbox.kept_checkpoints import KeptCheckpoints
from cyxnode.extensions.ray.blob_cache import BlobCache
from cyxnode.extensions.ray.channel import SlotChannel, data_ranges
from cyxnode.extensions.ray.mirror import CheckpointMirror, choose_position
from cyxnode.protocol.errors import DiskFull, ExecutionFailed
from cyxnode.protocol.limits.verification import PIECE_BYTES
from cyxnode.protocol.ports.compute import SavedCheckpoint


@pytest.mark.slow
@pytest.mark.parametrize("size", [0, 5, PIECE_BYTES, 10 * PIECE_BYTES + 1])
async def test_bytes_arrive_whole_and_only_a_few_pieces_are_in_memory(tmp_path, nursery, size):
    data = os.urandom(size)
    one, other = socket.socketpair()
    with SlotChannel(one, tmp_path) as sender, SlotChannel(other, tmp_path) as receiver:
        tracemalloc.start()
        nursery.start_soon(sender.send_bytes, data)
        received = await receiver.receive_bytes()
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
    assert bytes(received) == data and peak < 4 * PIECE_BYTES


def test_the_holes_of_a_partial_blob_are_not_sent(tmp_path):
    with (tmp_path / "blob").open("w+b") as file:
        file.truncate(2**30)
        os.pwrite(file.fileno(), b"x" * 2**20, 2**29)
        assert list(data_ranges(file.fileno(), 2**30)) == [(2**29, 2**20)]


async def test_the_cache_drops_unused_blobs_oldest_first_and_keeps_none_that_was_cut_off(tmp_path):
    cache = BlobCache(tmp_path, bytes_max=1_000)

    async def write(file):
        await trio.lowlevel.checkpoint()

    for cid in "abac":
        with cache.using([cid]):
            if cid not in cache:
                await cache.add(cid, 100, write)
    assert [cid in cache for cid in "abc"] == [True, False, True]
    with cache.using("ad"):
        with pytest.raises(DiskFull, match="no room"):
            await cache.add("d", 950, write)
        with trio.CancelScope(deadline=0):
            await cache.add("d", 10, write)
        assert "d" not in cache and list(tmp_path.iterdir()) == [cache.path("a")]


def test_mirrored_checkpoints_stay_spread_and_the_latest_is_never_overwritten():
    steps = []
    for step in range(10, 2_001, 10):
        position = choose_position(steps, step, 16)
        assert position == len(steps) or steps[position] != max(steps)
        steps[position : position + 1] = [step]
    ordered = [0, *sorted(steps)]
    assert len(steps) == 16 and max(b - a for a, b in pairwise(ordered)) <= 2 * 2_000 / 16
    assert (choose_position([5], 9, 1), choose_position([], 9, 0)) == (0, None)


@pytest.mark.parametrize("changes", [{"size": 10**7}, {"states_offset": 10**7, "journal_bytes": 10**7}])
async def test_a_worker_cannot_have_more_mirrored_than_the_disk_limit_allows(tmp_path, changes):
    async def fetch(*_):
        raise AssertionError("nothing may be copied")

    mirror = CheckpointMirror(KeptCheckpoints(tmp_path, b"gpu"), b"job", fetch, bytes_max=10**6)
    figures = {"step": 1, "offset": 0, "size": 100, "journal_bytes": 40, "states_offset": 4_096} | changes
    with pytest.raises(ExecutionFailed, match="no room"):
        await mirror.copy(SavedCheckpoint(**figures))
