"""A stream's receive window adapts to the bandwidth, and no peer gets more than its share of memory."""

from cyxnode.p2p.patches import quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from types import SimpleNamespace

import pytest

from cyxnode.p2p.limits.transport import STREAMS_OF_ANY_KIND_MAX, STREAMS_SHARE
from cyxnode.p2p.patches.window import WindowBudget

MIB = 2**20
FIRST_WINDOW = MIB // 4


class ReadStream:
    """The part of a yamux stream that the budget uses, after 32 MiB were read at a steady rate."""

    def __init__(self, budget, peer, bytes_per_s=1e9):
        self.stream_id = 1
        self.target_recv_window = FIRST_WINDOW
        self.conn = SimpleNamespace(peer_id=peer, rtt=lambda: 0.05, stream_buffers={1: bytearray()})
        for offset in range(0, 32 * MIB, FIRST_WINDOW):
            budget.grow(self, FIRST_WINDOW, offset / bytes_per_s)


def worst_case_bytes(streams, count):
    return count * FIRST_WINDOW + sum(stream.target_recv_window - FIRST_WINDOW for stream in streams)


@pytest.mark.parametrize(("bytes_per_s", "window_mib"), [(1e5, 0.5), (1e7, 2), (1e9, 16)])
def test_the_window_grows_with_the_bandwidth(bytes_per_s, window_mib):
    assert ReadStream(WindowBudget(), "peer", bytes_per_s).target_recv_window == window_mib * MIB


def test_window_memory_is_bounded_per_peer_and_in_total_and_is_released():
    budget = WindowBudget()
    streams = [ReadStream(budget, "greedy") for _ in range(10)]
    assert worst_case_bytes(streams, STREAMS_OF_ANY_KIND_MAX // (1 + STREAMS_SHARE)) == 80 * MIB
    streams += [ReadStream(budget, peer) for peer in range(40)]
    assert streams[10].target_recv_window == 16 * MIB
    assert worst_case_bytes(streams, STREAMS_OF_ANY_KIND_MAX) <= 320 * MIB
    for stream in streams:
        stream.conn.stream_buffers.clear()
    assert ReadStream(budget, "greedy").target_recv_window == 16 * MIB
