"""Jobs over HTTP: ordered, followed, answered by a worker and found right by jurors, and charged to their key."""

from __future__ import annotations

from pathlib import Path

import httpx
import pytest
import trio
from trio.testing import MockClock

from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.units import MicroCyx
from gateway_world import opened

pytestmark = pytest.mark.slow


async def test_a_job_is_followed_to_its_receipt(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here:
        headers = {"x-api-key": here.key}
        async with httpx.AsyncClient(base_url=here.url, headers=headers, timeout=3_600) as client:
            order = {"type": "inference", "model": "sim", "prompt": ["Well", "So"], "max_tokens": 20}
            placed = (await client.post("/v1/jobs", json=order)).json()
            assert placed["status"] == "pending" and placed["submitted_at"]
            job = f"/v1/jobs/{placed['job_id']}"
            news = (await client.get(f"{job}/events")).text
            assert "event: stage" in news and news.rstrip().endswith("event: end\ndata: {}")
            done = (await client.get(job)).json()
            assert done["status"] == "completed" and done["completed_at"] and done["receipt_id"] == placed["job_id"]
            assert len(done["result"]) == 2 and all(answer["text"] for answer in done["result"])
            assert verify_receipt((await client.get(f"{job}/receipt")).json())
            (listed,) = (await client.get("/v1/jobs")).json()["data"]
            assert listed["job_id"] == placed["job_id"]
            await trio.sleep(1)
            (key,) = here.office.keys.all()
            assert here.office.budgets.spent(key).in_all == done["cost_micro_cyx"] > 0


async def test_what_is_wrong_is_said_at_once(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        client.headers["x-api-key"] = here.key
        assert (await client.get("/v1/jobs/unknown")).status_code == 404
        refused = await client.post("/v1/jobs", json={"type": "training", "model": "sim", "prompt": "Well"})
        assert refused.status_code == 400 and refused.json()["error"]["param"] == "type"
        assert (await client.get("/v1/network")).json()["nodes"]
        page = await client.get("/", headers={"accept": "text/html"})
        assert "<title>cyxnode</title>" in page.text and "default-src 'none'" in page.headers[POLICY]
        assert (await client.get("/")).text == "Ollama is running"
        assert (await client.put("/v1/jobs")).headers["allow"] == "GET, HEAD, POST"


async def test_a_key_sees_its_own_jobs_alone(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        keys = here.office.keys
        mine, other, owner = here.key, keys.add("other"), keys.add("owner", sees_all=True)
        order = {"model": "sim", "prompt": "Well", "max_tokens": 9}
        job = (await client.post("/v1/jobs", json=order, headers={"x-api-key": mine})).json()["job_id"]
        await client.get(f"/v1/jobs/{job}/events", headers={"x-api-key": mine})
        for key, seen in ((mine, [job]), (other, []), (owner, [job])):
            client.headers["x-api-key"] = key
            assert [one["job_id"] for one in (await client.get("/v1/jobs")).json()["data"]] == seen
            for path in ("", "/events", "/receipt"):
                assert (await client.get(f"/v1/jobs/{job}{path}")).status_code == (200 if seen else 404)
        assert (await client.delete(f"/v1/jobs/{job}", headers={"x-api-key": other})).status_code == 404


async def test_a_budget_covers_all_that_a_job_may_cost(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        keys = here.office.keys
        client.headers["x-api-key"] = secret = keys.add("small", budget=MicroCyx(4_000_000))
        key = keys.opened(secret)
        assert key is not None
        order = {"model": "sim", "prompt": "Well", "max_tokens": 9, "budget": 3}
        refused = await client.post("/v1/jobs", json=order | {"budget": 50})
        assert refused.status_code == 402 and refused.json()["error"]["param"] == "budget"
        placed = await client.post("/v1/jobs", json=order)
        assert (await client.post("/v1/jobs", json=order)).status_code == 402
        await client.get(f"/v1/jobs/{placed.json()['job_id']}/events")
        await trio.sleep(1)
        assert 0 < here.office.budgets.spent(key).in_all < 1_000_000 and not here.office.budgets.owed(key)
        assert (await client.post("/v1/jobs", json=order)).status_code == 202


async def test_all_that_is_served_is_described(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        told = (await client.get("/openapi.json")).json()
        assert {"get", "post"} == told["paths"]["/v1/batches"].keys()
        for path, operations in told["paths"].items():
            for method, operation in operations.items():
                assert operation["summary"], path
                for body in operation.get("requestBody", {}).get("content", {}).values():
                    name = body["schema"].get("$ref", "").rpartition("/")[2]
                    assert name in told["components"]["schemas"] or body["schema"]["properties"], (method, path)


POLICY = "content-security-policy"
