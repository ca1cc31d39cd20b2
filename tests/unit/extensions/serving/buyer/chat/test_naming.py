"""The buyer's own folder comes before a model that a member serves under its name."""

from contextlib import asynccontextmanager

import pytest

from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.serving.buyer.asking import HostedModel
from cyxnode.extensions.serving.buyer.chat.naming import find_own_model, resolve_model
from cyxnode.extensions.serving.buyer.infer import named_request
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY
from cyxnode.scheduler.buyer.log.job_log import change_submission, numbers_of_run, read_job_log
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.talkers_world import talkers
from support.serving.model_registries import gguf_record
from support.serving.scripted_hosts import run_threads_inline, save_adapter, scripted_hosts

pytestmark = pytest.mark.slow
TASK = InferTask(prompts=("Hi",), num_predict=3)


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    run_threads_inline(monkeypatch)
    monkeypatch.chdir(tmp_path)


@asynccontextmanager
async def buyer(home):
    async with talkers(nodes=1, min_jurors=0) as world, plain_nursery() as nursery:
        yield JobSession(world.service, nursery, home / "buyer"), scripted_hosts(world)[0]
        nursery.cancel_scope.cancel()


async def test_an_adapters_folder_comes_first_and_any_other_folder_does_not(autojump_clock, tmp_path):
    async with buyer(tmp_path) as (session, host):
        (tmp_path / "sim").mkdir()
        served = await resolve_model(session, "sim", ANYBODY)
        assert served.hosted is None and served.nodes
        save_adapter(tmp_path / "sim")
        for name in ("sim", "sim:base"):
            assert isinstance(await resolve_model(session, name, ANYBODY), HostedModel)
        with pytest.raises(LocalError, match="does not exist"):
            await resolve_model(session, "sim:checkpoint-3", ANYBODY)
        assert (await resolve_model(session, served.model.hex()[:16], ANYBODY)).model == served.model

        with pytest.raises(LocalError, match="jurors cannot verify it"):
            await named_request(session, "sim", TASK, JobTerms(min_jurors=1), None)
        assert not host.requests
        request = await named_request(session, "sim", TASK, JobTerms(no_jury=True), None)
        assert host.starts[0].model.adapter and request.task and request.terms.sellers.only == {host.id}


async def test_a_model_that_the_buyer_has_published_under_its_folders_name_is_asked_by_id(autojump_clock, tmp_path):
    save_adapter(tmp_path / "sim")
    registered = write_record(tmp_path / "models", gguf_record("sim"))
    async with buyer(tmp_path) as (session, _):
        assert await find_own_model(session, "sim") == registered.id.hex()
        with pytest.raises(LocalError, match="no node serves"):
            await resolve_model(session, "sim", ANYBODY)


async def test_several_jobs_of_a_models_name_are_ambiguous_only_if_one_may_have_an_adapter(autojump_clock, tmp_path):
    async with buyer(tmp_path) as (session, _):
        journal = session.job_index.journal
        for _ in range(2):
            await session.submit(await named_request(session, "sim", TASK, JobTerms(name="sim", no_jury=True), None))
        assert await find_own_model(session, "sim") is None
        change_submission(read_job_log(journal, numbers_of_run(journal, "sim")[0]), kind="script")
        with pytest.raises(LocalError, match="matches 2 jobs"):
            await find_own_model(session, "sim")
        registered = write_record(tmp_path / "models", gguf_record("sim"))
        assert await find_own_model(session, "sim") == registered.id.hex()
