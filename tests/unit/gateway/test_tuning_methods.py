"""The methods, terms and starting models of a fine-tuning, as OpenAI's client asks for them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import trio
from msgspec import structs
from trio.testing import MockClock

from cyxnode.client.requester.adapter import CONFIG, WEIGHTS, write_adapter_config
from cyxnode.client.requester.result import Result
from cyxnode.client.requester.session import JobSession
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.gateway.auth.budgets import Budgets
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.auth.orders import Orders
from cyxnode.gateway.files.files import Files
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.tuning.tuner import Tuner, _tuning_event, _tuning_request
from cyxnode.gateway.tuning.tuning import Hyperparameters, Tuning
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.buyer.terms import TERMS, terms_of
from cyxnode.scheduler.wire.supervision import plain_nursery
from gateway_world import opened
from laptop_world import open_laptop
from node_world import wish

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning")]


async def test_a_method_is_kept_or_refused_by_name(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    from openai import AsyncOpenAI, BadRequestError

    monkeypatch.setattr("cyxnode.gateway.tuning.tuner.Tuner.begin", lambda *_: None)  # which would fetch the model
    async with (
        opened(tmp_path) as here,
        AsyncOpenAI(base_url=f"{here.url}/v1", api_key=here.key, max_retries=0) as client,
    ):
        file = await client.files.create(file=("in.jsonl", b"{}"), purpose="fine-tune")

        async def create(method: Any, model: str = "me/tiny") -> Any:
            return await client.fine_tuning.jobs.create(model=model, training_file=file.id, method=method)

        job = await create({"type": "dpo", "supervised": None, "dpo": {"hyperparameters": {"beta": 2, "n_epochs": 5}}})
        job = await client.fine_tuning.jobs.retrieve(job.id)
        assert (job.method.type, job.method.dpo.hyperparameters.beta, job.hyperparameters.n_epochs) == ("dpo", 2, 5)
        for method, model, problem in (
            ({"type": "dpo", "dpo": {"hyperparameters": {"beta": 0}}}, "me/tiny", "method.dpo.hyperparameters.beta"),
            ({"type": "supervised", "dpo": {"hyperparameters": {"beta": 1}}}, "me/tiny", "method.dpo"),
            ({"type": "reinforcement"}, "me/tiny", "reinforcement"),
        ):
            with pytest.raises(BadRequestError, match=problem):
                await create(method, model)


async def test_terms_are_kept_and_a_key_continues_only_from_its_own_adapters(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    from openai import AsyncOpenAI, BadRequestError, NotFoundError

    monkeypatch.setattr("cyxnode.gateway.tuning.tuner.Tuner.begin", lambda *_: None)
    for folder in ("checkpoint-2", "checkpoint-3", ""):
        (tmp_path / "adapter" / folder).mkdir(parents=True, exist_ok=True)
        for name in (CONFIG, WEIGHTS):
            (tmp_path / "adapter" / folder / name).write_text(folder or "result")
    paths = {"files": {"adapter": str(tmp_path / "adapter")}, "checkpoints": dict.fromkeys((2, 3), tmp_path)}
    result = Result("job", "settled", "", 0, b"?", (), None, validation_loss={2: 0.5}, **paths)
    async with (
        opened(tmp_path) as here,
        AsyncOpenAI(base_url=f"{here.url}/v1", api_key=here.key, max_retries=0) as client,
    ):
        tuner = Tuner(here.office.market, Orders(here.office.session, here.office.budgets))
        key, jobs = tuner.keys.authenticate(here.key), client.fine_tuning.jobs
        file = await client.files.create(file=("in.jsonl", b"{}"), purpose="fine-tune")

        async def create(model: str, **more: Any) -> Any:
            job = tuner.jobs(key).get((await jobs.create(model=model, training_file=file.id, extra_body=more)).id)
            return job, _tuning_request(job, Files(tuner.keys.folder_of(key)), tmp_path / job.id)

        terms = {"budget": 2.5, "region": "eu", "value_of_time": "0.1", "memory_mb": 3_000, "instalment": "90s"}
        job, wanted = await create("me/Tiny", save_steps="epoch", **terms)
        assert (terms_of(wanted.terms), wanted.intervals["save_steps"]) == (terms_of(terms), "epoch")
        for name, value in {"eval_steps": 2, "best": True, "patience": 1, "save_steps": 0, "nodes": 2}.items():
            with pytest.raises(BadRequestError, match=f"{name}: "):
                await create("me/tiny", **{name: value})
        described = (await client.get(f"{here.url}/openapi.json", cast_to=object))["components"]["schemas"]
        left_out = TERMS.keys() - described["TuningFields"]["properties"].keys()
        assert left_out == {"nodes", "rounds", "report_to", "second_is_worth"}

        assert not (await jobs.checkpoints.list(job.id)).data
        tuner._update(key, job, **tuner._store(key, job, result))
        last, first = (await jobs.checkpoints.list(job.id)).data
        assert (last.step_number, first.metrics.full_valid_loss, last.metrics.full_valid_loss) == (3, 0.5, None)
        name = f"ft:tiny:cyxnode:{job.id[-8:]}"
        for model, content in ((name, "result"), (first.fine_tuned_model_checkpoint, "checkpoint-2")):
            assert await trio.Path((await create(model))[1].model, WEIGHTS).read_text() == content

        await client.files.delete(last.result_file)
        with pytest.raises(BadRequestError, match=r"model: its adapter file-.* was deleted"):
            await create(last.fine_tuned_model_checkpoint)
        with pytest.raises(NotFoundError, match="has not fine-tuned"):
            await create(f"{name}:ckpt-step-1")
        with pytest.raises(NotFoundError, match="fine_tuning_job_id"):
            await jobs.checkpoints.list("ftjob-" + 24 * "0")
        other = client.with_options(api_key=tuner.keys.add("other"))
        own = await other.files.create(file=("in.jsonl", b"{}"), purpose="fine-tune")
        with pytest.raises(NotFoundError, match="has not fine-tuned"):
            await other.fine_tuning.jobs.create(model=name, training_file=own.id)


async def test_a_checkpoint_is_listed_when_its_instalment_is_paid(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def weights_of(_: Any, blob: Any) -> bytes:  # simulated work has no tensors
        return write_tensors({"q.lora_A.default.weight": np.frombuffer(blob, np.uint8)})

    monkeypatch.setattr("cyxnode.executor.program.document.decode_document", bytes)
    monkeypatch.setattr("cyxnode.executor.steps.delivery.saved_weights", weights_of)
    monkeypatch.setattr("cyxnode.client.requester.adapter._peft_weights", bytes)
    plain, keys = wish(1_800), Keys(tmp_path / "keys")
    request = replace(plain, order=structs.replace(plain.order, save_steps=250)).with_size(checkpoint_bytes=2_500)
    async with open_laptop() as laptop, plain_nursery() as nursery:
        await laptop.world.open_requester(laptop.peer, print)
        session = JobSession(laptop.peer.service, nursery, tmp_path)
        tuner, key = Tuner(Market(session.service), Orders(session, Budgets(keys))), keys.authenticate(keys.add("test"))
        await trio.sleep(6)
        name = await session.submit(request.with_terms(instalment_s=30))
        job = Tuning(
            id="ftjob-" + 24 * "0", model="me/tiny", training_file="", validation_file=None, created_at=0,
            hyperparameters=Hyperparameters(), seed=0, contract=name,
        )  # fmt: skip
        tuner.jobs(key).add(job)
        (folder := tuner._path(key, job, "order")).mkdir()
        write_adapter_config({}, folder)
        tuner.begin(key, job)
        while len(early := tuner.checkpoints(key, job)) < 2:  # noqa: ASYNC110
            await trio.sleep(0.5)
        assert [one.step_number for one in early] == [500, 250] and tuner.jobs(key).get(job.id).status == "running"
        assert tuner.adapter_file(key, early[0].fine_tuned_model_checkpoint) == early[0].result_file

        while tuner.jobs(key).get(job.id).status == "running":  # noqa: ASYNC110
            await trio.sleep(0.5)
        final = tuner.checkpoints(key, job)
        assert [one.step_number for one in final] == [1_800, *range(1_750, 0, -250)]
        assert [one.id for one in final[-2:]] == [one.id for one in early]
        assert len(Files(keys.folder_of(key)).records.all()) == len(final) + 1, "each is stored once"
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("stage", "detail", "message"),
    [
        ("seated", "DfRvnfeo", "jury selected: DfRvnfeo"),
        ("carried", "1 juror approved the claim: 4 of 8 units", "approved: 1 juror approved the claim: 4 of 8 steps"),
        ("paid", "paid", "closed: paid"),
        ("notice", "", "notice"),
    ],
)
def test_events_use_the_words_of_the_command_line(stage: str, detail: str, message: str) -> None:
    assert _tuning_event(Stage(stage, 0, detail)).message == message
