"""Python, the command line, HTTP, the dashboard and the receipt say alike what was verified of a job."""

import json
from contextlib import closing
from types import SimpleNamespace

import msgspec
import pytest
import trio
from trio.testing import MockClock

from cyxnode import AsyncClient
from cyxnode.executor.inprocess.hash_chain import Misbehavior
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.node.status.bought import BoughtJobs
from support.gateway.gateway_world import opened
from support.gateway.runs_world import run_with, runs_world, start_run
from support.processes.commands import in_process

pytestmark = pytest.mark.slow


def as_json(value):
    return json.loads(msgspec.json.encode(value))


async def plain_run(world, http):
    return await start_run(http)


async def accepted_run(world, http):
    """The only juror leaves after the job has started, and the buyer accepts the work over HTTP."""
    run_id = await start_run(http, max_steps=400)
    (job,) = (await run_with(http, run_id, "jobs"))["jobs"]
    await trio.sleep(5)
    assert (await http.get(f"/runs/{run_id}")).json()["verification"]["verdict"] == "pending"
    path = f"/jobs/{job}/accept"
    assert (await http.post(path)).status_code == 409
    juror = next(peer for peer in world.laptop.world.peers if peer is not world.laptop.worker())
    world.laptop.world.network.kill(juror.node_id)
    await trio.sleep(150)
    assert "jurors are missing" in (await http.get(f"/runs/{run_id}")).json()["waiting"]
    assert (await http.post(path, headers={"x-api-key": world.keys.add("other")})).status_code == 404
    assert (await http.post(path, json={"units": 1})).status_code == 400
    assert (await http.post(path)).json()["units"] == 400
    return run_id


async def retried_run(world, http):
    """Both providers' claims fail, so the job stops until the buyer retries it over HTTP."""
    providers = world.laptop.world.peers[:2]
    for peer in providers:
        peer.compute.lies = Misbehavior(false_share=1.0)
    run_id = await start_run(http)
    await trio.sleep(120)
    run = (await http.get(f"/runs/{run_id}")).json()
    assert run["status"] == "running" and run["waiting"].startswith("the job has stopped"), run
    for peer in providers:
        peer.compute.lies = Misbehavior()
    response = await http.post(f"/jobs/{run['jobs'][0]}/retry", json={"same_workers": True, "no_jury": True})
    assert response.status_code == 204, response.text
    return run_id


@pytest.mark.parametrize(
    ("scene", "nodes", "line"),
    [
        (plain_run, 2, "approved by jurors: jurors checked a sample of every paid claim"),
        (plain_run, 1, "not verified: the job was sold without a jury"),
        (accepted_run, 2, "not verified: steps 1 to 400 were accepted by the buyer"),
        (retried_run, 2, "not verified: steps 1 to 20 were sold without a jury; 2 claims failed"),
    ],
    ids=["jury", "no jury", "accepted", "retried"],
)
def test_every_interface_gives_the_same_verdict(scene, nodes, line, tmp_path, monkeypatch):
    folder = tmp_path / "requester"
    reports = {}

    async def buy(journal):
        async with runs_world(folder, monkeypatch, nodes) as world:
            world.laptop.peer.journal = journal
            async with world.gateway() as http:
                run = await run_with(http, await scene(world, http))
                assert run["status"] == "succeeded", run["error"]
                await trio.sleep(60)  # of virtual time, in which the key is charged
                assert not Budgets(world.keys).owed(world.keys.authenticate(world.secret))
                (job,) = run["jobs"]
                for route, name in (("/jobs", job), ("/runs", run["id"]), ("/fine_tuning/jobs", run["id"])):
                    reports[route] = (await http.get(route)).json()["data"][0]["verification"]
                    reports[f"{route}/ID"] = (await http.get(f"{route}/{name}")).json()["verification"]
                assert (await http.get(f"/jobs/{job}/result")).headers["x-cyxnode-verification"] == line

                # The client shares this loop's session, as it would share that of its own thread.
                monkeypatch.setattr("cyxnode.client.requester.client.call_async", lambda function: function())
                client = AsyncClient(home=tmp_path)
                client._session = SimpleNamespace(value=world.session, ended=trio.Event())
                reports["Client.list"] = as_json((await client.list())[0].verification)
                return await client.result(job)

    with closing(open_buyer_journal(folder / "journal")) as journal:
        result = trio.run(buy, journal, clock=MockClock(autojump_threshold=0))
    commands = [("job", name, result.job) for name in ("status", "result", "explain")]
    for command in (*commands, ("receipt", "verify", result.files["receipt"])):
        assert line in in_process(tmp_path, *command).stdout, command
        reports[command[1]] = json.loads(in_process(tmp_path, *command, "--json").stdout)["verification"]
    bought_jobs = BoughtJobs(folder)
    bought_jobs.refresh(1)
    reports["dashboard"] = as_json(bought_jobs.rows[0].verification)
    assert str(result.verification) == line
    assert result.receipt["verification"] == result.verification.verdict
    assert reports == dict.fromkeys(reports, as_json(result.verification))


async def test_the_response_to_a_submission_says_that_there_is_no_jury(tmp_path, autojump_clock):
    async with opened(tmp_path, nodes=1, min_jurors=0) as gateway, gateway.client() as http:
        response = await http.post("/v1/jobs", json={"model": "sim", "prompt": "Well", "max_tokens": 9})
        assert response.json()["verification"]["verdict"] == "not verified"
