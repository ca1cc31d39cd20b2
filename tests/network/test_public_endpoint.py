"""The public endpoint on real sockets: status codes, headers and websockets."""

from __future__ import annotations

import json
from functools import partial

import httpx2
import pytest
import trio
from websockets.exceptions import ConnectionClosed
from websockets.trio.client import connect

from cyxnode.ledger.endpoint.behavior import parse_behavior
from cyxnode.ledger.local_chain import serve_chain
from support.harness.patience import HANG_S


def request(method, *params):
    return {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}


async def test_http_carries_the_rate_limit_and_a_restart_closes_websockets(nursery):
    behavior = parse_behavior("commitment,rate-limit=5,slot-ms=20")
    url = await nursery.start(partial(serve_chain, "127.0.0.1", 0, None, bare=True, behavior=behavior))
    with trio.fail_after(HANG_S):
        async with (
            httpx2.AsyncClient(trust_env=False) as http,
            connect(url.replace("http", "ws"), proxy=None) as socket,
        ):
            replies = [await http.post(url, json=request("getSlot")) for _ in range(3)]
            assert [reply.status_code for reply in replies] == [200, 200, 429]
            assert (replies[0].headers["x-ratelimit-method-limit"], replies[2].headers["retry-after"]) == ("2", "10")
            await socket.send(json.dumps(request("slotSubscribe")))
            await socket.recv()
            notified = json.loads(await socket.recv())["params"]["result"]
            while notified["slot"] < replies[0].json()["result"] + 34:
                notified = json.loads(await socket.recv())["params"]["result"]
            assert notified["root"] == notified["slot"] - 32
            await http.post(url, json=request("cyx_restartEndpoint"))
            with pytest.raises(ConnectionClosed, match="restarts"):
                while True:
                    await socket.recv()
    nursery.cancel_scope.cancel()
