"""A fine-tuning with one far longer conversation is priced, accepted, resumed and verified."""

import math

import numpy as np
import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.client.training.measuring import validation_means
from cyxnode.client.training.team import Team
from cyxnode.executor.steps import unequal_steps
from cyxnode.executor.steps.computation import Computation
from cyxnode.executor.steps.order import check_order, step_mflop, work_mflop
from cyxnode.executor.steps.validation import evaluate
from cyxnode.executor.training import trial
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.order import Recipe, order_of, request_of
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.scheduler.buyer.terms import JobTerms
from cyxnode.scheduler.worker.training.overrun import wait_for_overrun
from support.models.tiny_families import tiny_config
from support.models.tiny_model import save_tiny_model
from support.training.device_comparison import judge_steps
from support.training.training_orders import CPU, result_of

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:.torch.jit.script_method")]


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    pytest.importorskip("peft")
    from transformers import AutoModelForCausalLM

    from cyxnode.prepare.finetuning.lora import lora_job

    folder = save_tiny_model(tmp_path_factory.mktemp("model"))
    config = tiny_config("llama", vocab_size=300, num_hidden_layers=1, max_position_embeddings=16_384)
    AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    texts = [{"text": f"{number:03}"} for number in range(2_000)]
    training = {"epochs": 1, "validation": texts[::200]}
    with pytest.warns(UserWarning, match="row 2001 has 9,001 tokens"):
        return prepare(lora_job(folder, [*texts, {"text": "xyz" * 3_000}], FinetuneSpec(), training)[0])


def starting_before_the_outlier(prepared, steps):
    """Return the checked order of the same batches, of which the long one comes after so many steps."""
    batches = prepared.tokens.train
    outlier = batches.entries[0, :, 0].argmin()
    rotated = batches.share(range(1), np.roll(np.arange(batches.batches_per_epoch), steps - outlier))
    return check_order(*order_of(prepared.captured, rotated, None, Recipe()))


def test_the_trial_accepts_an_early_outlier_without_computing_it(prepared, monkeypatch):
    checked = starting_before_the_outlier(prepared, 1)
    costs = step_mflop(checked)
    assert costs[1] > 40 * costs.mean()
    steps = []
    gradient = Computation.gradient
    monkeypatch.setattr(Computation, "gradient", lambda *args: steps.append(args[2]) or gradient(*args))
    attempt = result_of(trial.try_training(Computation(checked, CPU), CPU, math.inf, 1))
    assert attempt.unit_ms and not attempt.objection
    assert steps and 1 not in steps


def test_a_juror_accepts_the_outlier(prepared):
    assert judge_steps(starting_before_the_outlier(prepared, 0), CPU, CPU, 1)[1] == ""


def test_a_resumed_job_has_the_work_that_its_buyer_announces(prepared):
    request = request_of(prepared.order, prepared.blobs)
    state = prepared.order.first_state
    for done in 1, prepared.order.steps - 1:
        announced = request.remaining_after(done, state, prepared.blobs[state]).size.work_mflop
        rest = check_order(replace(prepared.order, first_step=done), prepared.blobs)
        assert work_mflop(rest) == pytest.approx(announced, abs=2)  # Both round to whole MFLOP.


@pytest.mark.parametrize(("longest", "priced"), [(301_000, 1_300), (940_000, 20_000), (2_500_000, 300_001)])
def test_steps_are_priced_at_their_mean_unless_a_juror_would_lack_the_time(longest, priced):
    assert unequal_steps.priced_mflop(np.array([1_000.0] * 999 + [longest])) == priced


def test_the_buyer_is_told_of_a_higher_price(prepared, monkeypatch):
    monkeypatch.setattr(unequal_steps, "LONG_STEP_MFLOP", 0)
    with pytest.warns(UserWarning, match=r"priced at \d\.\d\d times their work; a lower --max-length"):
        starting_before_the_outlier(prepared, 1)


@pytest.mark.parametrize(("step_s", "stops"), [(400, False), (2_000, True)])
async def test_a_worker_waits_for_a_long_step_but_not_for_ever(autojump_clock, step_s, stops):
    with trio.move_on_after(step_s) as step:
        await wait_for_overrun(10.0, 100, lambda: 50, has_long_steps=True)
    assert step.cancelled_caught is not stops


def test_it_can_be_packed(prepared, tmp_path):
    write_packed(request_of(prepared.order, prepared.blobs), tmp_path / "job")
    assert read_packed(tmp_path / "job").order == prepared.order


def test_several_nodes_share_it_and_the_buyer_evaluates_all_validation_batches(prepared):
    requests = Team(prepared, JobTerms(nodes=3)).first_round
    dealt_batches = [check_order(request.order, request.blobs).train.batch(5) for request in requests]
    original_batches = [prepared.tokens.train.batch(3 * 5 + node) for node in range(3)]
    for batches in dealt_batches, original_batches:  # The seed decides which node gets which of the three.
        batches.sort(key=lambda batch: batch["input_ids"].tobytes())
    np.testing.assert_equal(dealt_batches, original_batches)
    compute = Computation(check_order(prepared.order, prepared.blobs), CPU)
    assert compute.checked.validation_batches > 1
    loss_micro = result_of(evaluate(compute, compute.first))[0]
    assert validation_means(prepared, {})["loss"] == pytest.approx(loss_micro / 1e6, rel=1e-5)
