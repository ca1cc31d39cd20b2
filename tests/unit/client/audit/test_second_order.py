"""A rerun has the steps that were done, and goes to nobody who did them."""

from types import SimpleNamespace

import pytest
import trio
from msgspec import UNSET, structs

from cyxnode.client.audit.paid_run import read_paid_run
from cyxnode.client.audit.reruns import audited_runs, find_rerun, rerun_name, sole_audit
from cyxnode.client.audit.second_order import first_steps, for_other_providers, second_request
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.steps.trainer import Trainer
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.group_world import open_group
from support.market.laptop_world import open_laptop
from support.market.node_world import MACHINE, sample_request
from support.training.training_orders import CPU, finished, make_order, result_of


@pytest.mark.parametrize("steps", [2, 8, 11])
@pytest.mark.parametrize("recipe", [{"schedule": "cosine"}, {"schedule": "linear", "eps": 1e-6}, {"optimizer": "sgd"}])
def test_a_shortened_order_gives_the_bits_of_an_early_stop(recipe, steps):
    order, blobs = make_order(warmup=3, **recipe)
    stopped = result_of(Trainer(Computation(check_order(order, blobs), CPU), bytes_max=1 << 24).train(steps))
    _, _, shortened = finished(check_order(*first_steps(order, blobs, steps)))
    assert (shortened.root, shortened.weights) == (stopped.root, stopped.weights)


@pytest.mark.parametrize("reference", [UNSET, 0, 7])
def test_a_rerun_in_a_group_or_without_a_jury_keeps_the_reference_for_dead_steps(reference):
    order, blobs = make_order()
    order = structs.replace(order, reference_entries=reference)
    job_log = SimpleNamespace(placed=SimpleNamespace(nodes=(), max_cost=0, adapter=""), min_jury=0)
    run = SimpleNamespace(order=order, steps=order.steps, job_log=job_log, record=None, name="original")
    placed_order = second_request(run, blobs, {}).allowing_dead_steps().order
    assert structs.replace(placed_order, secret=order.secret) == order


async def test_all_machines_of_a_home_are_excluded(autojump_clock):
    network = open_group(MACHINE, MACHINE, MACHINE, homes=("ann", "ann", "ben"))
    async with network as (group, ann, other_ann, ben), group.command() as (service, _):
        request = await for_other_providers(service, sample_request(), {ann.node_id})
        assert service.offers(request).keys() == {ben.node_id}
        with pytest.raises(LocalError, match=r"no provider is online besides .*: ann, ben"):
            await for_other_providers(service, sample_request(), {ann.node_id, ben.node_id})
        limited_request = sample_request().with_terms(sellers=Sellers(only=frozenset({other_ann.node_id})))
        with pytest.raises(LocalError, match="name another with --node"):
            await for_other_providers(service, limited_request, {ann.node_id})


@pytest.mark.slow
async def test_a_handed_over_job_is_rerun_from_its_start_by_a_third_provider(autojump_clock, tmp_path):
    request = sample_request(1_200).with_terms(instalment_s=30)
    async with open_laptop(5) as laptop, plain_nursery() as nursery:
        await laptop.world.open_requester(laptop.peer, lambda event: None)
        await trio.sleep(6)
        session = JobSession(laptop.peer.service, nursery, tmp_path)
        job_index = session.job_index
        job = await session.submit(request)
        await trio.sleep(55)
        with pytest.raises(LocalError, match="has not ended"):
            read_paid_run(job_index, laptop.job_log)
        first_worker = laptop.worker()
        laptop.world.kill(first_worker)
        await session.result(job)
        (run,) = audited_runs(job_index, laptop.job_log)
        assert (run.order, run.steps) == (request.order, 1_200)
        assert run.workers == {first_worker.node_id, laptop.worker().node_id}
        with sole_audit(tmp_path, run.job_log), pytest.raises(LocalError), sole_audit(tmp_path, run.job_log):
            pass

        request = await for_other_providers(session.service, request.with_terms(name=rerun_name(run)), run.workers)
        cancelled_job = await session.submit(request)
        await trio.sleep(10)
        assert find_rerun(job_index, [run]).name == cancelled_job
        await session.cancel(cancelled_job)
        assert (await session.result(cancelled_job)).is_there and find_rerun(job_index, [run]) is None

        rerun = await session.result(await session.submit(request))
        runs = audited_runs(job_index, find_rerun(job_index, [run]))
        assert [audited.name for audited in runs] == [rerun.job, run.name]
