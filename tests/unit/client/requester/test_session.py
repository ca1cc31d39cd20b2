"""A job from its estimate to its result, on a simulated network."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import numpy as np
import trio
from msgspec import structs

from cyxnode.client.requester.adapter import WEIGHTS, AdapterPlan
from cyxnode.client.requester.client import AsyncClient
from cyxnode.client.requester.estimate import Estimate, scale_estimate
from cyxnode.client.requester.finishing import finish
from cyxnode.client.requester.result import Result
from cyxnode.client.requester.session import ESTIMATE_WAIT_S, JobSession
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.scheduler.buyer.log.job_log import read_job_log
from cyxnode.scheduler.buyer.log.phases import Outcome
from cyxnode.scheduler.wire.supervision import plain_nursery
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.laptop_world import open_laptop
from support.market.node_world import PLAN, add_nodes, sample_request


async def test_an_estimate_pays_nothing_and_foretells_price_and_time(autojump_clock, tmp_path):
    async with open_world(PLAN) as world, plain_nursery() as nursery:
        await add_nodes(world, 4)
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        session = JobSession(buyer.service, nursery, tmp_path, (updates := []).append)
        await trio.sleep(6)
        before = await session.balance()
        job = sample_request(400)
        estimate = await session.estimate(job)
        assert "no known node" in str(await session.estimate(job.with_terms(region="moon")))
        assert (await session.balance(), await session.summaries(9), updates) == (before, (), [])
        result = await session.result(await session.submit(job, tmp_path / "elsewhere"))
    assert estimate.cost_low_micro_cyx >= result.cost_micro_cyx >= estimate.price_low_micro_cyx > 0
    timeline = result.receipt["timeline_ms"]
    assert 0.8 < (timeline["completed"] - timeline["submitted"]) / 1_000 / estimate.duration_high_s < 1.2
    assert result.files["weights"] == str(tmp_path / "elsewhere" / f"{result.job}.safetensors")
    assert updates[0].name == "submitted"


async def test_a_groups_estimate_waits_for_nobody_once_all_providers_are_heard(autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr("cyxnode.client.requester.session.ESTIMATE_QUIET_S", ESTIMATE_WAIT_S)

    async def estimate(service, run):
        async with plain_nursery() as nursery:
            session = JobSession(service, nursery, tmp_path)
            await trio.sleep(3)
            service.presence.state.staked = frozenset()  # as before its first read of the registry
            start_s = trio.current_time()
            return await session.estimate(sample_request(400)), trio.current_time() - start_s

    async with open_laptop(2, private=True) as laptop:
        laptop._start(estimate)
        found, duration_s = await laptop.result()
    assert found.price_low_micro_cyx > 0
    assert duration_s < ESTIMATE_WAIT_S


async def test_an_estimate_asks_for_providers_if_joining_found_none(autojump_clock, tmp_path, monkeypatch):
    async with open_world(PLAN) as world, plain_nursery() as nursery:
        await add_nodes(world, 4)
        await trio.sleep(6)
        monkeypatch.setattr("cyxnode.scheduler.peers.connections.Connections.keep_connected", never_exchange_peers)
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        session = JobSession(buyer.service, nursery, tmp_path)
        estimate = await session.estimate(sample_request(400))
        assert trio.current_time() - session.opened_s < ESTIMATE_WAIT_S
    assert estimate.price_low_micro_cyx > 0


async def never_exchange_peers(connections):
    await trio.sleep_forever()


async def test_an_empty_network_is_named_as_the_cause(autojump_clock, tmp_path):
    async with open_world(PLAN) as world, plain_nursery() as nursery:
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        estimate = await JobSession(buyer.service, nursery, tmp_path, print).estimate(sample_request(400))
    assert "no provider is online" in str(estimate)


async def test_checkpoints_and_their_adapters_are_written_when_their_instalment_is_paid(
    autojump_clock, tmp_path, monkeypatch
):
    def weights_of(_, blob):  # simulated work has no tensors
        return write_tensors({"q.lora_A.default.weight": np.frombuffer(blob, np.uint8)})

    monkeypatch.setattr("cyxnode.executor.program.document.decode_document", bytes)
    monkeypatch.setattr("cyxnode.executor.steps.delivery.saved_weights", weights_of)
    plain = sample_request(1_800)
    output = tmp_path / "adapter"
    job = replace(
        plain, order=structs.replace(plain.order, save_steps=250), adapter=AdapterPlan({}, str(output)).encode()
    )
    output.mkdir()
    (output / "checkpoint-250").touch()  # so that this one cannot be written
    async with open_laptop() as laptop, plain_nursery() as nursery:
        await laptop.world.open_requester(laptop.peer, print)
        session = JobSession(laptop.peer.service, nursery, tmp_path)
        await trio.sleep(6)
        name = await session.submit(job.with_size(checkpoint_bytes=2_500).with_terms(instalment_s=30), tmp_path)
        await trio.sleep(50)
        assert not (await session.summary(name)).completed_at_ms
        assert "step 250 is not written yet" in session.job_index.find(name).last_problem[1]
        written = sorted((tmp_path / f"{name}.checkpoints").iterdir())
        assert [path.stem for path in written] == ["checkpoint-250", "checkpoint-500"]
        in_peft = read_tensors((output / "checkpoint-500" / WEIGHTS).read_bytes())["q.lora_A.weight"]
        assert np.array_equal(in_peft, read_tensors(written[1].read_bytes())["q.lora_A.default.weight"])
        nursery.cancel_scope.cancel()


def test_several_nodes_multiply_the_price_by_jobs_and_the_time_by_rounds():
    one = Estimate(1, 2, 3, 4, 5, 6, starts_in_s=7, duration_low_s=80, duration_high_s=9_000)
    assert scale_estimate(one, 6, 2) == Estimate(6, 12, 18, 24, 30, 36, 7, 160, 18_000, jobs=6)
    assert "about 3 min to 5.0 h in all" in str(scale_estimate(one, 6, 2))


def test_an_adapter_that_cannot_be_written_does_not_cost_the_result(tmp_path):
    weights = write_tensors({"layer.lora_A.default.weight": np.ones(2, np.float32)})
    result = Result("job", Outcome.COMPLETED, "", 0, weights, (), None)
    plan = AdapterPlan({"r": 1}).encode()
    done = finish(result, adapter=plan, folder=tmp_path, measure=lambda data: {"bytes": len(data)})
    assert done == replace(
        result, files={"adapter": str(tmp_path / "job.adapter")}, validation_metrics={"bytes": len(weights)}
    )
    failed = finish(result, adapter=plan, folder=tmp_path / "job.adapter" / WEIGHTS)
    assert failed.weights == weights and [error.field for error in failed.errors] == ["output"]


def test_unverified_bytes_that_are_no_weights_give_an_error_instead_of_an_adapter(tmp_path):
    result = Result("job", Outcome.COMPLETED, "", 0, b"invented", (), None)
    (error,) = finish(result, adapter=AdapterPlan({}).encode(), folder=tmp_path).errors
    assert "no valid weights" in str(error)


async def test_waiting_for_the_events_of_a_running_job_does_not_read_its_log(autojump_clock, tmp_path, monkeypatch):
    reads = Mock(wraps=read_job_log)
    monkeypatch.setattr("cyxnode.client.requester.job_index.read_job_log", reads)
    async with open_world(PLAN) as world, plain_nursery() as nursery:
        await add_nodes(world, 4)
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        session = JobSession(buyer.service, nursery, tmp_path, (updates := []).append)
        job = await session.submit(sample_request(400))
        reads.reset_mock()
        batches = []
        cursor, events = await session.events(job, 0)
        while events:
            batches.append(events)
            cursor, events = await session.events(job, cursor)
    assert [event for batch in batches for event in batch] == updates
    assert len(batches) > 10
    assert reads.call_count <= 2  # Only the call after the job's end may look it up.


async def test_watching_a_job_by_its_name_looks_it_up_only_at_the_start_and_end(autojump_clock, tmp_path, monkeypatch):
    reads = Mock(wraps=read_job_log)
    monkeypatch.setattr("cyxnode.client.requester.job_index.read_job_log", reads)
    monkeypatch.setattr("cyxnode.client.requester.client.find_account", Mock())
    monkeypatch.setattr("cyxnode.client.requester.client.call_async", lambda function: function())
    async with open_world(PLAN) as world, plain_nursery() as nursery:
        await add_nodes(world, 4)
        await world.open_requester(buyer := world.new_peer("buyer", micro_cyx=BALANCE), print)
        session = JobSession(buyer.service, nursery, tmp_path, (updates := []).append)
        monkeypatch.setattr(AsyncClient, "_join", AsyncMock(return_value=session))
        await session.submit(sample_request(400).with_terms(name="first-try"))
        reads.reset_mock()
        events = [event async for event in AsyncClient().watch("first-try")]
    assert events == updates
    assert reads.call_count <= 3
