"""Each answer has a receipt, which proves what its worker wrote and what it cost, and nothing else."""

from __future__ import annotations

import json
from hashlib import sha256
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
from trio.testing import MockClock

from cyxnode.extensions.serving.router.limits import CONNECTION_IDLE_S
from cyxnode.protocol.envelope.envelope import open_as
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.receipt import load_receipt, sign_receipt, verify_receipt
from cyxnode.protocol.messages.conversation import Answered
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.units import format_cyx
from support.gateway.gateway_world import opened
from support.market.conversation_world import EMBEDDER, MODEL, ORDER

pytestmark = pytest.mark.slow
REQUEST = {"model": "sim", "prompt": "Hello there", "max_tokens": 9, "seed": 1}
CHAT_REQUEST = {"model": "sim", "messages": [{"role": "user", "content": "Well"}], "stream": True}


def paths(reply: httpx.Response) -> list[str]:
    return [f"/v1/answers/{name}/receipt" for name in reply.headers["x-cyxnode-receipt"].split(", ")]


async def receipts(client: httpx.AsyncClient, reply: httpx.Response) -> list[dict[str, Any]]:
    found = [load_receipt((await client.get(path)).content) for path in paths(reply)]
    assert all("the worker signed response" in "".join(verify_receipt(one)) for one in found)
    return found


async def test_a_receipt_matches_the_response_and_the_payment_on_chain(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with opened(tmp_path) as here, here.client() as client:
        await client.post("/v1/completions", json=REQUEST)
        reply = await client.post("/v1/completions", json=REQUEST)
        (receipt,) = await receipts(client, reply)
        text = reply.json()["choices"][0]["text"].encode()
        result = receipt["result"]
        assert (result["answer"], result["model"], result["sha256"]) == (2, ORDER.model.hex(), sha256(text).hexdigest())
        assert format_cyx(result["cost_micro_cyx"]) == reply.headers["x-cyxnode-cost"]
        await trio.sleep(CONNECTION_IDLE_S + 60)
        assert await receipts(client, reply) == [receipt]
        assert sum([await here.world.gain(node) for node in here.world.nodes.values()]) == receipt["paid"]["worker"]
        journal_bytes = b"".join(value for _, value in here.world.service.party.journal.items(b""))
        assert text not in journal_bytes and b"Hello there" not in journal_bytes


async def test_streams_embeddings_and_batches_have_receipts(tmp_path: Path, autojump_clock: MockClock) -> None:
    bodies: dict[str, dict[str, Any]] = {
        "/v1/chat/completions": CHAT_REQUEST | {"n": 2},
        "/v1/responses": {"model": "sim", "input": "Well", "stream": True},
        "/v1/messages": CHAT_REQUEST | {"max_tokens": 9},
        "/api/chat": CHAT_REQUEST,
        "/v1/completions": REQUEST | {"stop": "a"},
        "/v1/embeddings": {"model": EMBEDDER.name, "input": ["a", "b"]},
    }
    async with opened(tmp_path, MODEL, EMBEDDER) as here, here.client() as client:
        for path, body in bodies.items():
            assert len(await receipts(client, await client.post(path, json=body))) == body.get("n", 1)
        line = json.dumps({"custom_id": "1", "method": "POST", "url": "/v1/completions", "body": REQUEST})
        file = (await client.post("/v1/files", data={"purpose": "batch"}, files={"file": line})).json()
        await client.post("/v1/batches", json={"input_file_id": file["id"], "endpoint": "/v1/completions"})
        await trio.sleep(30)
        (batch,) = (await client.get("/v1/batches")).json()["data"]
        answer = (await client.get(f"/v1/files/{batch['output_file_id']}/content")).json()["response"]
        assert verify_receipt((await client.get(f"/v1/answers/{answer['request_id']}/receipt")).json())


async def test_a_gateway_cannot_forge_a_receipt(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, here.client() as client:
        (other,), (real,) = [await receipts(client, await client.post("/v1/completions", json=REQUEST)) for _ in "ab"]
        wire = here.world.service.party.wire
    own = wire.seal(open_as(bytes.fromhex(real["evidence"]["answered"]), wire.genesis, Answered).message)
    for part, name, value, field in (
        ("result", "sha256", 64 * "0", "result"),
        ("result", "cost_micro_cyx", 10**9, "result"),
        ("evidence", "answered", other["evidence"]["answered"], "evidence.acceptance"),
        ("evidence", "answered", own.hex(), "evidence.answered"),
        ("evidence", "order", encode_order(ORDER).hex(), "evidence.order"),
    ):
        with pytest.raises(LocalError) as refused:
            verify_receipt(sign_receipt(real | {part: real[part] | {name: value}}, wire.key))
        assert refused.value.field == f"receipt.{field}"


async def test_recent_receipts_are_kept_for_their_key_and_the_owner(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("cyxnode.gateway.jobs.receipts.RECEIPTS_MAX", 2)
    async with opened(tmp_path) as here, here.client() as client:
        receipt_paths = [paths(await client.post("/v1/completions", json=REQUEST))[0] for _ in range(4)]
        assert [(await client.get(path)).status_code for path in receipt_paths] == [404, 404, 200, 200]
        for name, status in (("other", 404), ("owner", 200)):
            client.headers["x-api-key"] = here.context.keys.add(name, sees_all=name == "owner")
            assert (await client.get(receipt_paths[-1])).status_code == status
