"""The buyer's own folder comes before a model that a member serves under its name."""

from contextlib import asynccontextmanager, closing

import pytest
from msgspec.structs import replace

from cyxnode.client.record.entries import RunLink, RunSettings
from cyxnode.client.record.store import RunRecord
from cyxnode.client.requester.adapter import AdapterPlan
from cyxnode.client.requester.session import JobSession
from cyxnode.extensions.serving.buyer.chat import naming
from cyxnode.extensions.serving.buyer.chat.naming import find_own_model, resolve_model
from cyxnode.extensions.serving.buyer.infer import named_request
from cyxnode.extensions.serving.models.record import write_record
from cyxnode.extensions.serving.router.providers import HostedModel
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.units import base58
from cyxnode.scheduler.buyer.auction.sellers import ANYBODY
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.chronicles import NAMED, PLACED, SETTLED, write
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
        for _ in range(2):
            await session.submit(await named_request(session, "sim", TASK, JobTerms(name="sim", no_jury=True), None))
        assert await find_own_model(session, "sim") is None
        session.job_index.change_submission(session.job_index.latest(1)[0], kind="script")
        with pytest.raises(LocalError, match="matches 2 jobs"):
            await find_own_model(session, "sim")
        registered = write_record(tmp_path / "models", gguf_record("sim"))
        assert await find_own_model(session, "sim") == registered.id.hex()


def add_finetuning(session, run_name, base, number=1, *, is_chosen=False):
    """Write the log of a fine-tuning that has ended, and return its id."""
    link = ""
    if is_chosen:
        with closing(RunRecord.create(session.folder)) as record:
            record.set_settings(RunSettings(kind="finetune", given={"run_name": run_name}))
        link = RunLink(record.id, 1).encode()
    plan = AdapterPlan({"base_model_name_or_path": base}).encode()
    placed = replace(PLACED, name=run_name, adapter=plan, run=link)
    job = bytes([100 + number]) * 32
    write(session.job_index.journal, (placed, replace(NAMED, job=job), *SETTLED[2:]))
    return base58(job)


@pytest.fixture
def _adapters_are_job_ids(monkeypatch):
    async def job_adapter(session, job_log, name):
        return HostedModel(job_log.name, None)

    monkeypatch.setattr(naming, "job_adapter", job_adapter)


@pytest.mark.usefixtures("_adapters_are_job_ids")
@pytest.mark.parametrize("base", ["me/sim", "/models/sim", "me/unserved"])
async def test_a_runs_default_name_neither_replaces_its_base_nor_reaches_a_member(autojump_clock, tmp_path, base):
    name = base.rpartition("/")[2]
    async with buyer(tmp_path) as (session, host):
        served = await resolve_model(session, "sim", ANYBODY)
        for number in (1, 2):
            job = add_finetuning(session, name, base, number)
            with pytest.raises(LocalError, match=f"fine-tuning.*base model.*give {job[:8]}.*market models"):
                await resolve_model(session, name, ANYBODY)
            with pytest.raises(LocalError, match="base model"):
                await named_request(session, name, TASK, JobTerms(no_jury=True), None)
            for text in (job[:8], f"{job[:8]}:base", *([f"{name}:checkpoint-2"] if number == 1 else [])):
                assert (await resolve_model(session, text, ANYBODY)).name == job
        assert (await resolve_model(session, served.model.hex()[:16], ANYBODY)).model == served.model
        assert not host.requests
        registered = write_record(tmp_path / "models", gguf_record(name))
        assert await find_own_model(session, name) == registered.id.hex()


@pytest.mark.usefixtures("_adapters_are_job_ids")
@pytest.mark.parametrize(("base", "is_chosen"), [("me/other", False), ("me/sim", True)])
async def test_a_name_that_the_user_has_chosen_comes_before_a_served_model(autojump_clock, tmp_path, base, is_chosen):
    async with buyer(tmp_path) as (session, _):
        job = add_finetuning(session, "sim", base, is_chosen=is_chosen)
        assert (await resolve_model(session, "sim", ANYBODY)).name == job
