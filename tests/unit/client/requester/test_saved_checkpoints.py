"""From a worker's checkpoints to the files of a job, against a plain loop with PEFT."""

import copy
import json
from dataclasses import replace

import pytest
import torch

from cyxnode.client.requester.adapter import WEIGHTS, AdapterPlan, export_adapter
from cyxnode.client.requester.integrity import set_aside_damaged
from cyxnode.client.requester.result import Result
from cyxnode.client.requester.results import save_result
from cyxnode.client.requester.saved_checkpoints import read_index
from cyxnode.client.training.following import ProgressTracker, end_metrics
from cyxnode.client.training.team import Team
from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.jobs.job import load_named, prepare
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from cyxnode.scheduler.buyer.log.phases import JobPhase, Outcome
from cyxnode.scheduler.buyer.purchase.saved_states import SavedStates
from cyxnode.scheduler.buyer.request import JobResult
from cyxnode.scheduler.buyer.terms import JobTerms
from support.models.tiny_model import conversations, save_tiny_model
from support.training.training_orders import CPU, evaluated, saved_blob

peft = pytest.importorskip("peft")
pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]
TRAIN = [json.loads(line) for line in conversations(4).splitlines()]
HELD_OUT = [{"prompt": "Say 1", "completion": "2 or QRS"}]


@pytest.mark.long
def test_checkpoints_and_losses_are_those_of_a_plain_loop_and_the_best_is_the_result(tmp_path):
    from transformers import AutoModelForCausalLM

    from cyxnode.prepare.finetuning.lora import lora_job

    base = save_tiny_model(tmp_path / "base")
    settings = {"lr": 0.05, "validation": HELD_OUT, "max_steps": 7, "save_steps": 2, "load_best_model_at_end": True}
    job, _, config = lora_job(base, TRAIN, FinetuneSpec(rank=2), settings)
    prepared = prepare(job)
    with pytest.raises(LocalError, match="best: does not work with nodes"):
        Team(prepared, JobTerms(nodes=2))
    work = TrainingWork(Order(encode_order(prepared.order), prepared.blobs), CPU, 1 << 24)
    validations, done = evaluated(work.work())
    blobs = {step: saved_blob(work, step) for step in prepared.order.saved_steps()}
    saved = SavedStates(prepared.order, 7, validations, blobs, {}, prepared.blobs[prepared.order.program])
    receipt = {"result": {"uri": f"ipfs://{cid_of(done.result)}", "bytes": len(done.result)}}
    files = save_result(JobResult("job", "train", JobPhase.SETTLED, "", done.result, receipt, saved=saved), tmp_path)
    assert not set_aside_damaged(files)
    adapter = export_adapter(AdapterPlan(config).encode(), "job", tmp_path, (tmp_path / "job.safetensors").read_bytes())

    model = lora_job(base, TRAIN, FinetuneSpec(rank=2), settings)[0].model
    index = read_index(tmp_path, "job")
    batch, held_out = (
        {name: torch.tensor(one) for name, one in load_named(chats, tokenizer=str(base)).items()}
        for chats in (TRAIN, HELD_OUT)
    )
    optimizer = torch.optim.AdamW([one for one in model.parameters() if one.requires_grad], lr=0.05, weight_decay=0)
    bare = AutoModelForCausalLM.from_pretrained(base)
    losses = {}
    reports = TrainingWork(Order(encode_order(prepared.order), prepared.blobs), CPU).work(1)
    first_report = next(report for report in reports if report and report.step)
    assert first_report.initial_validation_micro[0] / 1e6 == pytest.approx(bare(**held_out).loss.item(), abs=1e-5)
    assert first_report.losses == done.losses[:4]
    for step in range(1, 8):
        optimizer.zero_grad()
        model(**batch).loss.backward()
        torch.nn.utils.clip_grad_norm_(model.parameters(), 1.0)
        optimizer.step()
        if step in (2, 4, 6, 7):
            loaded = peft.PeftModel.from_pretrained(copy.deepcopy(bare), adapter / f"checkpoint-{step}")
            torch.testing.assert_close(loaded(**batch).logits, model(**batch).logits, atol=2e-3, rtol=0)
            losses[step] = loaded(**held_out).loss.item()
    assert index.validation_loss == pytest.approx(losses, abs=1e-5)
    assert index.best_step == min(losses, key=losses.get) != 7
    assert (adapter / WEIGHTS).read_bytes() == (adapter / f"checkpoint-{index.best_step}" / WEIGHTS).read_bytes()
    tracker = ProgressTracker(lambda share, text: None, lambda row: None)
    result = Result("job", Outcome.COMPLETED, "", 0, b"", (), None)
    tracker.conclude(replace(result, validation_loss=index.validation_loss, best_step=index.best_step), 7)
    final = end_metrics(tracker.rows, index.best_step)
    assert (final["best_step"], final["final_loss"]) == (index.best_step, min(index.validation_loss.values()))
