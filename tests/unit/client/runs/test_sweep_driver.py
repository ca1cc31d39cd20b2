"""Leads sweeps in simulated groups and markets, with real services and the real escrow program."""

from collections import Counter
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from msgspec import structs

from cyxnode.client.record.entries import RunSettings
from cyxnode.client.runs.plan import RunPlan
from cyxnode.client.runs.sweep_driver import SweepDriver, sweep_names
from cyxnode.client.runs.sweep_quote import run_estimates, shares, total_estimate
from cyxnode.executor.inprocess.hash_chain import validation_at
from cyxnode.executor.inprocess.simulated import simulated_order
from cyxnode.prepare.limits import SWEEP_RUNS_MAX
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.draft import RunCancelled
from cyxnode.scheduler.buyer.job_sale import JobSeller
from cyxnode.scheduler.buyer.request import JobRequest
from support.market.group_world import until
from support.market.session_world import open_session_world

DATA = bytes(range(256)) * 4_096  # too large to travel with an order
NETWORKS = pytest.mark.parametrize("network", ["group", "market"])
LONG = 1_500  # steps, which take longer than an auction waits for a bid


def plan(steps, data=DATA, **terms):
    """Return a run whose validation loss is `validation_at(steps)`."""
    order, blobs = simulated_order(steps, data=data)
    request = JobRequest.of_flat(
        structs.replace(order, eval_steps=steps), blobs, work_mflop=250 * steps, state_bytes=300
    )
    settings = RunSettings(kind="train", spec={"max_steps": steps, "seed": 1})
    return RunPlan(request.with_terms(**terms), describe=lambda: settings)


def outcomes(sweep):
    return {run.name: run.outcome for run in sweep.runs}


async def start_until(process, plans, condition):
    """Start a sweep, and kill its process as soon as `condition` holds for its jobs."""
    driver = SweepDriver(process.session)
    process.session.nursery.start_soon(driver.start, plans, "lr")
    await until(lambda: (job_logs := driver.job_logs()) and condition(job_logs))
    await process.close()


@pytest.mark.slow
@NETWORKS
async def test_runs_spread_over_all_nodes_queue_for_the_rest_and_are_ranked(autojump_clock, tmp_path, network):
    sent_bytes = Counter()
    async with open_session_world(network, tmp_path) as scene:
        session = (await scene.start_process()).session
        session.service.purchases.records.data.on_sent = lambda job, node, size: sent_bytes.update({node: size})
        node_count = len(scene.world.peers)
        steps = [LONG + number for number in range(2 * node_count)]
        began_s = trio.current_time()
        sweep = await SweepDriver(session).start([plan(count) for count in steps])
        lasted_s = trio.current_time() - began_s
    assert [run.settings for run in sweep.runs] == [{"max_steps": count} for count in sorted(steps, key=validation_at)]
    assert outcomes(sweep) == {f"sweep1-{number}": "completed" for number in range(1, len(steps) + 1)}
    assert sweep.best.validation_loss == min(map(validation_at, steps)) / 1e6
    assert list(Counter(contract.worker for contract in scene.contracts).values()) == [2] * node_count
    assert lasted_s < 4 * LONG / 20  # A node takes 20 steps a second.
    assert list(sent_bytes.values()) == [len(DATA)] * node_count


@pytest.mark.slow
async def test_the_largest_sweep_is_completed_on_a_market(autojump_clock, tmp_path):
    async with open_session_world("market", tmp_path) as scene:
        session = (await scene.start_process()).session
        sweep = await SweepDriver(session).start([plan(300 + number, b"data") for number in range(SWEEP_RUNS_MAX)])
    assert list(outcomes(sweep).values()) == ["completed"] * SWEEP_RUNS_MAX


async def test_a_failed_run_stops_no_other_and_is_named_with_its_reason(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        sweep = await SweepDriver(session).start([plan(200, b"broken in unit 50"), plan(100), plan(101)], "lr")
    assert outcomes(sweep) == {"lr-1": "failed", "lr-2": "completed", "lr-3": "completed"}
    assert (sweep.runs[-1].name, sweep.runs[-1].validation_loss) == ("lr-1", None)
    assert sweep.runs[-1].reason and f"lr-1 failed: {sweep.runs[-1].reason}" in str(sweep)


async def test_a_run_that_cannot_be_submitted_stops_no_other(autojump_clock, tmp_path):
    changed = plan(100)
    changed = replace(changed, request=replace(changed.request, blobs={changed.request.order.train: b"changed"}))
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        sweep = await SweepDriver(session).start([changed, plan(101, b"data")], "lr")
    assert outcomes(sweep) == {"lr-1": "failed", "lr-2": "completed"}
    assert "has changed since it was read" in sweep.runs[-1].reason


async def test_equal_runs_get_equal_prices_although_the_offers_change_during_the_quote(
    autojump_clock, tmp_path, monkeypatch
):
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        service_type = type(session.service)
        with_jury = service_type.with_jury
        offers = service_type.offers
        rate_factor = 1

        async def with_jury_while_rates_rise(service, quote):
            nonlocal rate_factor
            rate_factor += 1
            return await with_jury(service, quote)

        def current_offers(service, request):
            return {
                node: structs.replace(offer, rate_micro_per_s=rate_factor * offer.rate_micro_per_s)
                for node, offer in offers(service, request).items()
            }

        monkeypatch.setattr(service_type, "with_jury", with_jury_while_rates_rise)
        monkeypatch.setattr(service_type, "offers", current_offers)
        first, second, third = await run_estimates(session, [plan(100).request] * 3)
    assert 0 < first.price_low_micro_cyx == second.price_low_micro_cyx == third.price_low_micro_cyx


async def test_all_runs_together_stay_below_max_cost(autojump_clock, tmp_path):
    steps = 100, 100, 400
    async with open_session_world("market", tmp_path) as scene:
        session = (await scene.start_process()).session
        requests = [plan(count).request for count in steps]
        total = await total_estimate(session, requests[0], await run_estimates(session, requests))
        needed = total.cost_low_micro_cyx
        with pytest.raises(LocalError, match=r"max_cost: .* all 3 runs"):
            await SweepDriver(session).start([plan(count, max_cost=needed - 1) for count in steps])
        assert not scene.contracts and not session.job_index.run_names()
        driver = SweepDriver(session)
        sweep = await driver.start([plan(count, max_cost=needed + 1_000) for count in steps])
        limits = [job_log.limits.max_cost for job_log in driver.job_logs()]
    assert {name for run in sweep.runs for name in run.settings} == {"max_steps"}
    assert set(outcomes(sweep).values()) == {"completed"}
    assert 0 < sum(run.cost_micro_cyx for run in sweep.runs) <= sum(limits) <= needed + 1_000
    assert limits[0] == limits[1] < limits[2]


@given(st.lists(st.integers(1, 10**12), min_size=1, max_size=SWEEP_RUNS_MAX), st.integers(0, 10**13))
def test_shares_cover_each_run_and_never_exceed_their_limit(costs, spare):
    parts = shares("max_cost", sum(costs) + spare, costs)
    assert sum(parts) <= sum(costs) + spare and all(part >= cost for part, cost in zip(parts, costs, strict=True))
    assert shares("max_cost", 0, costs) == [0] * len(costs)


async def test_a_sweep_with_a_run_that_fits_no_node_orders_nothing(autojump_clock, tmp_path):
    too_large = RunPlan(plan(100).request.with_size(memory_mb=10**6))
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        with pytest.raises(LocalError, match="run 2 of 2: no live node fits"):
            await SweepDriver(session).start([plan(100), too_large])
        assert not scene.contracts and not session.job_index.run_names()


async def test_a_detached_sweep_is_computed_without_its_buyer(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        process = await scene.start_process()
        sweep = await SweepDriver(process.session).start([plan(LONG + n) for n in range(4)], "lr", detach=True)
        assert [run.job_state for run in sweep.runs] == ["running", "running", "queued", "queued"]
        await process.close()
        await until(lambda: all(contract.closed for contract in scene.contracts))
        sweep = await SweepDriver((await scene.start_process()).session, "lr").follow()
    assert list(outcomes(sweep).values()) == ["completed"] * 4 and all("weights" in run.files for run in sweep.runs)


@NETWORKS
async def test_the_next_process_sells_the_runs_that_had_no_worker(autojump_clock, tmp_path, network):
    async with open_session_world(network, tmp_path) as scene:
        plans = [plan(300 + number) for number in range(6)]
        await start_until(await scene.start_process(), plans, lambda logs: sum(bool(log.jobs) for log in logs) == 6)
        await trio.sleep(30)
        assert len(scene.contracts) < 6
        sweep = await SweepDriver((await scene.start_process()).session, "lr").follow()
    assert list(outcomes(sweep).values()) == ["completed"] * 6 and len(scene.contracts) == 6


@pytest.mark.parametrize("max_cost", [0, 30_000_000])
async def test_the_runs_that_a_killed_process_had_not_stored_are_named(autojump_clock, tmp_path, monkeypatch, max_cost):
    async def hang_in_second_run(seller, quote, prepare=JobSeller._prepare):
        if quote.request.terms.name == "lr-2":
            await trio.sleep_forever()
        await prepare(seller, quote)

    monkeypatch.setattr(JobSeller, "_prepare", hang_in_second_run)
    plans = [plan(100 + n, max_cost=max_cost) for n in range(3)]
    async with open_session_world("group", tmp_path) as scene:
        await start_until(await scene.start_process(), plans, lambda _: scene.contracts)
        sweep = await SweepDriver((await scene.start_process()).session, "lr").follow()
    assert outcomes(sweep) == {"lr-1": "completed", "lr-2": None, "lr-3": None}
    commands, _, limits = zip(*(run.fix.partition(" --max-cost=") for run in sweep.runs[1:]), strict=True)
    assert commands == ("cyxnode job rerun lr-2", "cyxnode job rerun lr-3")
    assert [float(limit or 0) for limit in limits] == pytest.approx([max_cost / 3e6] * 2, rel=0.1)
    assert (sweep.runs[-1].job_state, sweep.runs[-1].settings) == ("stopped", {"max_steps": 102})


@NETWORKS
@pytest.mark.parametrize("detach", [False, True])
@pytest.mark.parametrize("contract_count", [0, 4])
async def test_cancelling_ends_every_run(autojump_clock, tmp_path, network, detach, contract_count):
    async def cancel():
        await until(lambda: driver.name and len(scene.contracts) >= contract_count)
        await driver.cancel()

    async with open_session_world(network, tmp_path) as scene, trio.open_nursery() as nursery:
        driver = SweepDriver((await scene.start_process()).session)
        nursery.start_soon(cancel)
        sweep = await driver.start([plan(20 * LONG + number) for number in range(6)], detach=detach)
        assert list(outcomes(sweep).values()) == ["cancelled"] * 6 and sweep.best is None
        await until(lambda: all(contract.closed for contract in scene.contracts))
        assert scene.paid_steps < 4 * LONG


async def test_a_sweep_that_is_cancelled_before_its_quote_leaves_nothing(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        driver = SweepDriver(session)
        session.nursery.start_soon(driver.cancel)
        with pytest.raises(RunCancelled):
            await driver.start([plan(100), plan(101)])
        assert not session.job_index.run_names()


def test_a_name_is_never_used_twice():
    assert sweep_names("", 2, {"sweep1", "sweep2-2"}) == ["sweep3", "sweep3-1", "sweep3-2"]
    assert sweep_names("lr", 2, {"lr-3"}) == ["lr", "lr-1", "lr-2"]
    for name, used_names in ("lr", {"lr"}), ("lr", {"lr-2"}), ("l" * 57, set()):
        with pytest.raises(LocalError, match="run_name"):
            sweep_names(name, 2, used_names)
