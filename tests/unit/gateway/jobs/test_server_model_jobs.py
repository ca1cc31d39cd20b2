"""Jobs for a model that jurors cannot verify, on a network whose minimum jury is three."""

import json
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from cyxnode.cli.job.receipt_result import check_result
from cyxnode.extensions.serving.router.limits import FAILED_WORKER_COOLDOWN_S
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.wallet.receipts import chain_findings
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.messages.trade import Decline, Reason
from support.gateway.gateway_world import opened
from support.market.conversation_world import MODEL, serving
from support.serving.simulated_models import SimulatedModels

pytestmark = pytest.mark.slow
SERVER_MODEL = replace(MODEL, kind="server")
ORDER = {"model": "sim", "prompt": "Well", "max_tokens": 20}


async def submit(client, **fields):
    response = await client.post("/v1/jobs", json=ORDER | fields)
    assert response.status_code == 202, response.text
    assert response.json()["verification"]["verdict"] == "not verified"
    return response.json()["job_id"]


async def final_status(client, job):
    await client.get(f"/v1/jobs/{job}/events")
    return (await client.get(f"/v1/jobs/{job}")).json()


def intercept(gateway, prompt, action):
    """Make every node await `action` before it answers `prompt`."""
    for compute in gateway.world.computes.values():

        @asynccontextmanager
        async def session(model, task, open_session=compute.models.session):
            if task.prompts == (prompt,):
                await action()
            async with open_session(model, task) as inner_session:
                yield inner_session

        compute.models.session = session


async def crash():
    raise ExecutionFailed("the server is out of memory")


async def test_a_job_has_responses_cost_and_a_receipt_that_the_chain_confirms(tmp_path, autojump_clock):
    async with opened(tmp_path, SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        session = gateway.context.session
        balance = await session.balance()
        job = await submit(client, prompt=["Well", "So"])
        status = await final_status(client, job)
        assert (status["status"], status["kind"], status["receipt_id"]) == ("completed", "infer", job)
        assert status["started_at"] < status["completed_at"]
        assert len(status["result"]) == 2 and all(answer["text"] for answer in status["result"])
        receipt = (await client.get(f"/v1/jobs/{job}/receipt")).json()
        assert verify_receipt(receipt) and receipt["verification"] == "not verified"
        cost = balance.micro_cyx - (await session.balance()).micro_cyx
        assert status["cost_micro_cyx"] == receipt["total"]["paid_micro_cyx"] == cost > 0
        await trio.sleep(1)
        assert gateway.context.budgets.spent(gateway.context.keys.all()[0]).total == cost

        chain = session.service.party.ledger, DirectRpc(gateway.world.world.cluster)
        transactions = receipt["transactions"]
        assert f"at {transactions['payment_time']}" in (await chain_findings(receipt, *chain)).lines[0]
        for name in ("payment", "payment_slot", "payment_time"):
            with pytest.raises(LocalError) as error:
                await chain_findings(receipt | {"transactions": transactions | {name: 1}}, *chain)
            assert error.value.field == f"receipt.transactions.{name}"

        files = {kind: Path(name) for kind, name in (await session.result(job)).files.items()}
        contents = [path.read_bytes() for path in files.values()]
        for path in files.values():
            path.unlink()
        await session.result(job)
        assert [path.read_bytes() for path in files.values()] == contents

    assert check_result(receipt, files["receipt"], None).checked
    document = json.loads(files["answers"].read_text())
    first, second = document["answers"]
    for forgery in (
        document | {"answers": [first | {"text": "No"}, second]},
        {name: entries[1:] for name, entries in document.items()},
        {name: entries[:1] for name, entries in document.items()},
        [],
    ):
        files["answers"].write_text(json.dumps(forgery))
        with pytest.raises(LocalError, match="that the worker signed"):
            check_result(receipt, files["receipt"], None)


async def test_a_demand_for_jurors_is_refused_and_a_waiver_is_accepted(tmp_path, autojump_clock):
    async with opened(tmp_path, SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        refusal = await client.post("/v1/jobs", json=ORDER | {"min_jurors": 1})
        assert refusal.status_code == 400 and "leave out min_jurors" in refusal.text
        assert (await final_status(client, await submit(client, no_jury=True, max_tokens=1)))["status"] == "completed"


async def test_a_server_error_is_reported_and_free(tmp_path, autojump_clock):
    async with opened(tmp_path, SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        intercept(gateway, "Crash", crash)
        status = await final_status(client, await submit(client, prompt="Crash"))
        assert (status["status"], status["cost_micro_cyx"], status["locked_micro_cyx"]) == ("failed", 0, 0)
        assert "out of memory" in status["reason"]
        result = await gateway.context.session.result(await submit(client, prompt=["Well", "Crash", "So"]))
        assert result.outcome == "failed" and len(result.answers) == 1
        assert result.cost_micro_cyx == result.receipt["result"]["cost_micro_cyx"]
        completion = await client.post("/v1/completions", json=ORDER | {"prompt": "Crash"})
        assert "1 worker has failed in 4 attempts" in completion.text


async def test_another_worker_replaces_one_whose_server_fails(tmp_path, autojump_clock):
    async with opened(tmp_path, SERVER_MODEL, nodes=2) as gateway, gateway.client() as client:
        actions = [trio.lowlevel.checkpoint, crash]
        intercept(gateway, "Well", lambda: actions.pop()())
        status = await final_status(client, job := await submit(client))
        assert (status["status"], status["earlier_ids"]) == ("completed", [job])
        first, second = status["money"]["contracts"]
        assert first["worker"] != second["worker"] and first["cost_micro_cyx"] == 0


async def test_the_next_job_avoids_a_worker_that_has_just_failed(tmp_path, autojump_clock):
    def priced(name):
        return SimulatedModels([(SERVER_MODEL, 100_000 if name == "node0" else 200_000)], seconds_per_token=0.01)

    async def workers():
        status = await final_status(client, await submit(client))
        return [contract["worker"] for contract in status["money"]["contracts"]]

    async with opened(tmp_path, nodes=2, serve=priced) as gateway, gateway.client() as client:
        actions = [*3 * [trio.lowlevel.checkpoint], crash]
        intercept(gateway, "Well", lambda: actions.pop()())
        cheapest, other = await workers()
        assert await workers() == [other]
        await trio.sleep(FAILED_WORKER_COOLDOWN_S)
        assert await workers() == [cheapest]


@pytest.mark.parametrize("ending", ["cancelled", "failed"])
async def test_paid_responses_survive_a_cancellation_or_the_end_of_the_process(tmp_path, autojump_clock, ending):
    async with opened(tmp_path, SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        session = gateway.context.session
        is_hanging = trio.Event()

        async def hang():
            is_hanging.set()
            await trio.sleep_forever()

        intercept(gateway, "Hang", hang)
        job = await submit(client, prompt=["Well", "Hang"])
        await is_hanging.wait()
        if ending == "cancelled":
            assert (await client.delete(f"/v1/jobs/{job}")).status_code == 204
        else:
            session.jobs[0].scope.cancel()
            await trio.sleep(5)
            assert (await session.summary(job)).activity.state == "stopped"
        result = await session.result(job)
        assert (result.outcome, len(result.answers)) == (ending, 1) and verify_receipt(result.receipt)
        assert result.cost_micro_cyx == result.receipt["total"]["paid_micro_cyx"]


async def test_a_job_that_nobody_takes_fails_after_a_minute_unless_it_may_wait(tmp_path, autojump_clock):
    async with opened(tmp_path, SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        (node,) = gateway.world.nodes.values()
        free_at = trio.current_time() + 200
        starting = Decline(Reason.BUSY, "a job is starting")
        node.leaser.sharing_obstacle = lambda pool: starting if trio.current_time() < free_at else None
        status = await final_status(client, await submit(client))
        assert (status["outcome"], status["cost_micro_cyx"], status["locked_micro_cyx"]) == ("unsold", 0, 0)
        assert "(1 node busy)" in status["reason"] and 60_000 <= status["completed_in_ms"] < 65_000
        assert "did not start within" in (await final_status(client, await submit(client, wait="10s")))["reason"]
        assert (await final_status(client, await submit(client, wait="10m")))["status"] == "completed"


async def test_an_absent_model_is_awaited_only_on_request(tmp_path, autojump_clock):
    def serve(name):
        return serving(SERVER_MODEL if name == "late" else replace(MODEL, name="other"))

    async with opened(tmp_path, serve=serve, nodes=1) as gateway, gateway.client() as client:
        started_at = trio.current_time()
        assert (await client.post("/v1/jobs", json=ORDER)).status_code == 404
        assert trio.current_time() < started_at + 10
        refusal = await client.post("/v1/jobs", json=ORDER | {"wait": "60s"})
        assert refusal.status_code == 404 and "1 with other models" in refusal.text
        assert trio.current_time() >= started_at + 59

        async def start_provider():
            await trio.sleep(20)
            await gateway.world.add("late", serves_models=True)

        gateway.world.world.nursery.start_soon(start_provider)
        assert (await final_status(client, await submit(client, wait="5m")))["status"] == "completed"


async def test_a_job_has_the_stored_limits_unless_it_gives_its_own(tmp_path, autojump_clock):
    (tmp_path / "config.toml").write_text("[submit.infer]\nmin_jurors = 1\n")
    async with opened(tmp_path / "buyer", SERVER_MODEL, nodes=1) as gateway, gateway.client() as client:
        assert "as min_jurors demands" in (await client.post("/v1/jobs", json=ORDER)).text
        await submit(client, no_jury=True)
