"""Tests that each field of OpenAI's fine-tuning client is honoured or refused by name."""

import pytest

from cyxnode.client.record.store import RunRecord
from cyxnode.gateway.tuning.translation import spec_of_request
from cyxnode.gateway.tuning.views import events_of
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.scheduler.buyer.request import Stage
from cyxnode.scheduler.contract.stage_facts import StageFacts
from support.gateway.gateway_world import opened

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:deprecated:DeprecationWarning")]


def method(kind, **hyperparameters):
    return {"method": {"type": kind, kind: {"hyperparameters": hyperparameters}}}


REFUSED = {
    "integrations": {"integrations": [{"type": "wandb", "wandb": {"project": "a"}}]},
    "method.type": {"method": {"type": "reinforcement"}},
    "method.reinforcement": {"method": {"type": "supervised", "reinforcement": {"grader": {}}}},
    "method.dpo": {"method": {"type": "supervised", "dpo": {}}},
    "method.kind": {"method": {"kind": "dpo"}},
    "method.dpo.beta": {"method": {"type": "dpo", "dpo": {"beta": 1}}},
    "method.dpo.hyperparameters.beta": method("dpo", beta=0),
    "method.supervised.hyperparameters.n_epoks": method("supervised", n_epoks=1),
    "method.dpo.hyperparameters.n_epochs": method("dpo", n_epochs=1) | {"hyperparameters": {"n_epochs": 2}},
    "method.dpo.hyperparameters.learning_rate_multiplier": method("dpo", learning_rate_multiplier=True),
    "hyperparameters.learning_rate_multiplier": {"hyperparameters": {"learning_rate_multiplier": 2, "lr": 0.1}},
    "hyperparameters.lora.rnak": {"hyperparameters": {"lora": {"rnak": 2}}},
    "hyperparameters.model": {"hyperparameters": {"model": "me/other"}},
    "training_file": {"data": "other.jsonl"},
    "eval_steps": {"eval_steps": 2},
    "best": {"best": True},
    "patience": {"patience": 1},
    "save_steps": {"save_steps": 0},
    "report_to": {"report_to": "wandb"},
}


async def test_every_field_of_the_client_is_honoured_or_refused(tmp_path, autojump_clock, monkeypatch):
    from openai import AsyncOpenAI, BadRequestError, NotFoundError
    from openai.types.fine_tuning import DpoHyperparametersParam, FineTuningJob, JobCreateParams

    async def stay_unstarted(_):
        """Replace the run, which would fetch the model."""

    monkeypatch.setattr("cyxnode.gateway.runs.active.ActiveRun.execute", stay_unstarted)
    async with (
        opened(tmp_path, nodes=1) as gateway,
        AsyncOpenAI(base_url=f"{gateway.url}/v1", api_key=gateway.key, max_retries=0) as client,
    ):
        jobs = client.fine_tuning.jobs
        file = await client.files.create(file=("in.jsonl", b"{}"), purpose="fine-tune")
        required = {"model": "me/tiny", "training_file": file.id}
        for field, body in REFUSED.items():
            with pytest.raises(BadRequestError) as refusal:
                await jobs.create(**required, extra_body=body)
            assert refusal.value.param == field
        assert not (await jobs.list()).data

        hyperparameters = {"n_epochs": 5, "batch_size": 2, "learning_rate_multiplier": 3, "beta": 2}
        echoed = required | {"validation_file": file.id, "seed": 2**40, "suffix": "a", "metadata": {"team": "b"}}
        fields = (
            echoed | method("dpo", **hyperparameters) | {"hyperparameters": {"n_epochs": "auto"}, "integrations": []}
        )
        assert fields.keys() == JobCreateParams.__annotations__.keys()
        assert hyperparameters.keys() == DpoHyperparametersParam.__annotations__.keys()
        await jobs.create(**fields, extra_body={"budget": 2.5})
        (job,) = (await jobs.list(metadata={"team": "b"})).data
        assert FineTuningJob(**job.to_dict()).method.dpo.hyperparameters.to_dict() == hyperparameters
        assert {name: getattr(job, name) for name in echoed} == echoed
        assert (job.budget, job.terms) == ("2.5", {"budget": 2.5})
        assert (await client.get(f"/runs/{job.id}", cast_to=object))["given"] == {
            "model": "me/tiny", "data": file.id, "validation": file.id, "objective": "dpo", "beta": 2, "epochs": 5,
            "batch_size": 2, "learning_rate": 3e-5, "seed": 2**40, "budget": "2.5",
        }  # fmt: skip
        with pytest.raises(NotFoundError, match="pause is not served"):
            await jobs.pause(job.id)
        with pytest.raises(NotFoundError, match="fine_tuning_job_id"):
            await jobs.checkpoints.list("ftjob-" + 24 * "0")


def test_a_setting_means_the_same_at_every_depth():
    settings = {"learning_rate": 0.005, "lora_r": 32, "quantize": "nf4", "objective": "sft"}
    expected = FinetuneSpec(model="me/tiny", data="a", learning_rate=0.005, rank=32, quantize="nf4", objective="sft")
    for body in (settings, {"hyperparameters": settings}, method("supervised", **settings)):
        assert spec_of_request({"model": "me/tiny", "training_file": "a", **body}) == expected


def test_events_use_the_words_of_the_command_line_and_thin_out_a_long_run(tmp_path):
    record = RunRecord.create(tmp_path)
    record.add(Stage("carried", 0, "any wording", facts=StageFacts(done_units=4, total_units=8, approvals=1)))
    record.add(Stage("carried", 0, "", unverified=True))
    record.add_validation(0, {"loss": 2})
    record.add_rows({"step": step, "epoch": 0, "loss": 1.5, "batch_loss": 1.5} for step in range(1, 16))
    record.add_validation(12, {"loss": 1})
    assert [(event.type, event.message) for event in events_of("ftjob-0", 10_000, record)] == [
        ("message", "approved: 1 juror approved the claim: 4 of 8 units"),
        ("message", "computed"),
        ("message", "step 0: valid_loss 2"),
        ("metrics", "step 10: train_loss 1.5"),
        ("metrics", "step 12: train_loss 1.5, valid_loss 1"),
    ]
