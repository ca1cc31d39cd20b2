"""How often a node asks for dial-backs while too few peers are there for a verdict."""

from unittest.mock import Mock

import trio

from cyxnode.p2p.patches import quiet  # noqa: F401 -- before anything of libp2p
from cyxnode.p2p.reach import reach
from cyxnode.p2p.reach.reachability import ReachAnswer, ReachVerdict


async def test_a_single_peer_is_asked_seldom_and_a_second_one_soon(autojump_clock, monkeypatch):
    peers = [b"first"]
    times_s = []

    async def dial_back(node, address):
        times_s.append(round(trio.current_time()))
        return ReachAnswer(node, "127.0.0.1", 1, True, trio.current_time())

    service = reach.Reach(Mock(named={}), None, None, None, tuple, None, is_relay=True, jitter=lambda: 0.5)
    monkeypatch.setattr(reach, "links", lambda network, node: [])
    monkeypatch.setattr(service, "_dial_back_candidates", peers.copy)
    monkeypatch.setattr(service, "_request_dial_back", dial_back)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(service.run)
        await trio.sleep(400)
        assert times_s == [0, 15, 315]
        peers.append(b"second")
        await trio.sleep(15)
        assert service.report.verdict is ReachVerdict.REACHABLE
        nursery.cancel_scope.cancel()
