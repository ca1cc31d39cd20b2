"""Tests jobs over HTTP: submission, events, verification, and billing to their key."""

from __future__ import annotations

import json
from io import BytesIO
from pathlib import Path
from types import SimpleNamespace

import httpx
import pytest
import trio
from trio.testing import MockClock

from cyxnode.client.record.job_records import JobRecords
from cyxnode.client.record.states import JobState
from cyxnode.gateway.files.files import Files
from cyxnode.gateway.jobs import submitting
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.order import ConversationOrder
from cyxnode.protocol.units import MicroCyx, NodeId, base58
from cyxnode.scheduler.buyer.request import JobRequest, OrderSize
from cyxnode.scheduler.buyer.terms import JobTerms
from support.gateway.gateway_world import opened

pytestmark = pytest.mark.slow
REQUEST = {"model": "sim", "prompt": "Well", "max_tokens": 9}


async def test_a_job_is_followed_to_its_receipt(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here:
        headers = {"x-api-key": here.key}
        async with httpx.AsyncClient(base_url=here.url, headers=headers, timeout=3_600) as client:
            order = {"type": "inference", "model": "sim", "prompt": ["Well", "So"], "max_tokens": 20}
            submission = (await client.post("/v1/jobs", json=order)).json()
            assert submission["status"] == "pending" and submission["submitted_at"]
            assert submission["job_state"] in set(JobState) - {JobState.ENDED, JobState.UNKNOWN}
            job = f"/v1/jobs/{submission['job_id']}"
            event_stream = (await client.get(f"{job}/events")).text
            assert "event: stage" in event_stream and event_stream.rstrip().endswith("event: end\ndata: {}")
            done = (await client.get(job)).json()
            assert done["status"] == "completed" and done["completed_at"] and done["receipt_id"] == submission["job_id"]
            assert len(done["result"]) == 2 and all(answer["text"] for answer in done["result"])
            assert done["tokens_generated"] == sum(answer["tokens_generated"] for answer in done["result"]) > 0
            assert done["compute_time_ms"] > 0 and "gpu_utilization" not in done
            assert verify_receipt((await client.get(f"{job}/receipt")).json())
            (listed,) = (await client.get("/v1/jobs")).json()["data"]
            assert listed["job_id"] == submission["job_id"]
            await trio.sleep(1)
            (key,) = here.context.keys.all()
            assert here.context.budgets.spent(key).total == done["cost_micro_cyx"] > 0


async def test_a_job_that_its_key_could_not_find_again_is_cancelled(tmp_path, monkeypatch, autojump_clock):
    update = JobRecords.update

    def refuse_key(records, record_id, **changes):
        if "key" in changes:
            raise LocalError("database is locked", field="run record")
        return update(records, record_id, **changes)

    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        client.headers["x-api-key"] = here.context.keys.add("other")
        monkeypatch.setattr(JobRecords, "update", refuse_key)
        response = await client.post("/v1/jobs", json={"type": "inference", **REQUEST})
        assert "database is locked" in response.json()["error"]["message"]
        await trio.sleep(300)
        assert [here.context.budgets.spent(key).total for key in here.context.keys.all()] == [0, 0]


async def test_invalid_requests_get_the_right_status(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        client.headers["x-api-key"] = here.key
        assert (await client.get("/v1/jobs/unknown")).status_code == 404
        refused = await client.post("/v1/jobs", json={"type": "mining", "model": "sim", "prompt": "Well"})
        assert refused.status_code == 400 and refused.json()["error"]["param"] == "type"
        file = await client.post("/v1/files", data={"purpose": "training"}, files={"file": "import os"})
        order = {"type": "training", "file": file.json()["id"]}
        assert "--pack" in (await client.post("/v1/jobs", json=order)).json()["error"]["message"]
        other = {"x-api-key": here.context.keys.add("other")}
        assert (await client.post("/v1/jobs", json=order, headers=other)).status_code == 404
        assert (await client.get("/v1/network")).json()["nodes"]
        page = await client.get("/", headers={"accept": "text/html"})
        assert "<title>cyxnode</title>" in page.text and "default-src 'none'" in page.headers[POLICY]
        assert (await client.get("/")).text == "Ollama is running"
        assert (await client.put("/v1/jobs")).headers["allow"] == "GET, HEAD, POST"


async def test_a_key_sees_its_own_jobs_alone(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        keys = here.context.keys
        mine = here.key
        other = keys.add("other")
        owner = keys.add("owner", sees_all=True)
        order = {"model": "sim", "prompt": "Well", "max_tokens": 9}
        job = (await client.post("/v1/jobs", json=order, headers={"x-api-key": mine})).json()["job_id"]
        await client.get(f"/v1/jobs/{job}/events", headers={"x-api-key": mine})
        for key, visible_jobs in ((mine, [job]), (other, []), (owner, [job])):
            client.headers["x-api-key"] = key
            assert [one["job_id"] for one in (await client.get("/v1/jobs")).json()["data"]] == visible_jobs
            for path in ("", "/events", "/result", "/receipt"):
                assert (await client.get(f"/v1/jobs/{job}{path}")).status_code == (200 if visible_jobs else 404)
        assert (await client.delete(f"/v1/jobs/{job}", headers={"x-api-key": other})).status_code == 404


async def test_a_budget_covers_all_that_a_job_may_cost(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        keys = here.context.keys
        client.headers["x-api-key"] = secret = keys.add("small", budget=MicroCyx(4_000_000))
        key = keys.authenticate(secret)
        assert key is not None
        order = {"model": "sim", "prompt": "Well", "max_tokens": 9, "budget": 3}
        refused = await client.post("/v1/jobs", json=order | {"budget": 50})
        assert refused.status_code == 402 and refused.json()["error"]["param"] == "budget"
        submission = await client.post("/v1/jobs", json=order)
        assert (await client.post("/v1/jobs", json=order)).status_code == 402
        await client.get(f"/v1/jobs/{submission.json()['job_id']}/events")
        await trio.sleep(1)
        assert 0 < here.context.budgets.spent(key).total < 1_000_000 and not here.context.budgets.owed(key)
        tight = await client.post("/v1/jobs", json=order | {"max_cost": 0.1})
        assert tight.status_code == 400 and tight.json()["error"]["param"] == "max_cost"
        listed = (await client.get(f"/v1/jobs/{submission.json()['job_id']}")).json()
        assert listed["cost_micro_cyx"] == listed["money"]["cost_micro_cyx"] == here.context.budgets.spent(key).total
        assert listed["max_cost_micro_cyx"] == 3_000_000, "no later contract can exceed the key's budget"
        assert (await client.post("/v1/jobs", json=order)).status_code == 202


async def test_failing_jobs_do_not_block_completions(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, here.client() as client:

        async def status(prompt: str) -> str:
            job = (await client.post("/v1/jobs", json=REQUEST | {"prompt": prompt})).json()["job_id"]
            await client.get(f"/v1/jobs/{job}/events")
            return str((await client.get(f"/v1/jobs/{job}")).json()["status"])

        long = "a " * 12_000
        assert [await status(prompt) for prompt in (long, "Well")] == ["failed", "completed"], "one mistake is forgiven"
        for _ in range(2):
            await client.post("/v1/jobs", json=REQUEST | {"prompt": long})
            await trio.sleep(20)
        assert await status("Well") == "failed"
        assert (await client.post("/v1/completions", json=REQUEST)).status_code == 200


async def test_reading_an_open_conversations_events_does_not_end_it(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, here.client(here.context.keys.add("owner", sees_all=True)) as client:
        job = "/v1/jobs/" + (await client.post("/v1/completions", json=REQUEST)).headers["x-cyxnode-job"]
        event_stream = (await client.get(f"{job}/events")).text
        assert (await client.get(job)).json()["status"] == "running"
        assert '"name":"started"' in event_stream
        assert "each response" in (await client.get(f"{job}/receipt")).text
        assert (await client.delete(job)).status_code == 400


async def test_a_job_keeps_its_id_after_a_failover(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, here.client() as client:
        order = REQUEST | {"prompt": 60 * ["Hello there"], "max_tokens": 40}
        first = (await client.post("/v1/jobs", json=order)).json()["job_id"]
        (run,) = here.world.service.runs
        cursor = 0
        while run.recorder.job_log.bound is None:
            cursor, _ = await here.context.session.events(first, cursor)
        here.world.kill(NodeId(run.recorder.job_log.bound.worker))
        await here.context.session.result(first)
        done = (await client.get(f"/v1/jobs/{first}")).json()
        assert done.get("status") == "completed" and done["earlier_ids"] == [first]
        assert [one["job_id"] for one in (await client.get("/v1/jobs")).json()["data"]] == [done["job_id"]]
        assert verify_receipt((await client.get(f"/v1/jobs/{done['receipt_id']}/receipt")).json())


async def test_repeated_reads_are_cached_for_a_while(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, here.client(here.context.keys.add("owner", sees_all=True)) as client:
        job = "/v1/jobs/" + (await client.post("/v1/jobs", json=REQUEST)).json()["job_id"]
        await client.get(f"{job}/events")

        async def misses(after_s: float) -> list[int]:
            await trio.sleep(after_s)
            assert (await client.get(job)).json()["metrics"]["share"] == 1
            await client.get("/v1/network")
            metrics = dict(line.split()[:2] for line in (await client.get("/metrics")).text.splitlines())
            names = "node", "job", "session", "metrics"
            return [int(metrics[f"cyxnode_gateway_{name}_cache_misses_total"]) for name in names]

        assert await misses(0) == await misses(20) == [1, 2, 1, 0]
        assert await misses(20) == [2, 2, 1, 0]
        assert await misses(21) == [2, 3, 1, 0]
        autojump_clock.jump(3_600)  # without an hour of the nodes' gossip
        assert await misses(20) == [3, 4, 2, 0]
        here.context.keys.remove("owner")
        assert (await client.get(job)).status_code == 401


async def test_the_openapi_document_describes_every_route(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path) as here, httpx.AsyncClient(base_url=here.url, timeout=3_600) as client:
        document = (await client.get("/openapi.json")).json()
        assert {"get", "post"} == document["paths"]["/v1/batches"].keys()
        for path, operations in document["paths"].items():
            for method, operation in operations.items():
                assert operation["summary"], path
                for body in operation.get("requestBody", {}).get("content", {}).values():
                    for schema in body["schema"].get("anyOf", [body["schema"]]):
                        name = schema.get("$ref", "").rpartition("/")[2]
                        assert name in document["components"]["schemas"] or schema["properties"], (method, path)


POLICY = "content-security-policy"


@pytest.mark.parametrize(("nodes", "unverified_stages"), [(1, ["carried"]), (2, [])])
async def test_replayed_stages_say_whether_the_claim_was_verified(
    tmp_path: Path, autojump_clock: MockClock, nodes: int, unverified_stages: list[str]
) -> None:
    async with opened(tmp_path, nodes=nodes, min_jurors=0) as gateway, gateway.client() as client:
        job = (await client.post("/v1/jobs", json=REQUEST)).json()["job_id"]
        live = await client.get(f"/v1/jobs/{job}/events")
        gateway.context.session.jobs.clear()  # as after a restart
        replayed = await client.get(f"/v1/jobs/{job}/events")
    for stream in (live, replayed):
        events = [json.loads(line[6:]) for line in stream.text.splitlines() if line.startswith("data: ")]
        assert [event["name"] for event in events if event.get("unverified")] == unverified_stages


async def test_a_job_goes_to_the_node_that_it_names(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with opened(tmp_path, nodes=2, min_jurors=0) as gateway, gateway.client() as client:
        first, second = map(base58, gateway.world.computes)
        conflict = await client.post("/v1/jobs", json=REQUEST | {"model": f"sim:{first}", "node": second})
        assert conflict.json()["error"]["param"] == "node"
        for node in (first, second):
            job = (await client.post("/v1/jobs", json=REQUEST | {"node": node})).json()["job_id"]
            await client.get(f"/v1/jobs/{job}/events")
            assert (await client.get(f"/v1/jobs/{job}")).json()["worker"] == node


async def test_a_packed_job_has_the_stored_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "config.toml").write_text("[submit.train]\nmax_cost = 2\n")
    order = ConversationOrder(model=bytes(32), secret=bytes(32))
    job = JobRequest(order, OrderSize(work_mflop=1, state_bytes=0, memory_mb=1), JobTerms(budget=MicroCyx(7)))
    monkeypatch.setattr(submitting, "read_packed", lambda path: job)
    files = Files(tmp_path / "keys")
    file = files.add("job.order", "training", BytesIO(b"packed"))
    session = SimpleNamespace(folder=tmp_path / "buyer")
    runner = SimpleNamespace(orders=SimpleNamespace(session=session), market=SimpleNamespace(only=frozenset()))
    for given, max_cost in ({}, 2_000_000), ({"max_cost": 3}, 3_000_000):
        body = submitting.TRAINING.parse({"type": "training", "file": file.id, **given})
        terms = (await submitting._training_request(runner, files, body)).terms
        assert (terms.budget, terms.max_cost) == (7, max_cost)
