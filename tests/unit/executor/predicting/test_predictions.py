"""Prediction jobs give the module's own outputs. Jurors accept honest workers and detect each kind of cheat."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pytest
import torch
from msgspec.structs import replace as altered
from torch import Tensor, nn

from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.predicting.judge import judge
from cyxnode.executor.predicting.work import PredictionWork
from cyxnode.executor.training.case import case_of
from cyxnode.prepare.jobs.predictions import PredictJob
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.order import OUTPUTS, PredictOrder
from cyxnode.protocol.ports.compute import ClaimStatus, Finding, Order, WorkDone
from cyxnode.protocol.tree import Part
from support.training.predict_orders import BATCH, ROWS, Spoil, Spoiled, assert_outputs, posted, sample_prediction
from support.training.process_claims import task_of
from support.training.training_orders import CPU, result_of

REQUEST, WANTED = sample_prediction()
ORDER = posted(REQUEST)


def worked(order: Order = ORDER, spoil: Spoil | None = None, stop: int = 0) -> tuple[PredictionWork, WorkDone]:
    """A worker's session that has done its work, and what it claims."""
    work = PredictionWork(order, CPU)
    if spoil is not None:
        work.predictions = Spoiled(work.predictions.checked, CPU)
        work.predictions.spoil = spoil
    working = work.work()
    for _ in range(stop):
        next(working)
    if stop:
        work.stop()
    return work, result_of(working)


def judge_result(done: WorkDone, order: Order = ORDER, **changes: Any) -> Finding:
    found: Finding = result_of(judge(order, case_of(task_of(order, done, **changes), done.result)))
    return found


def test_outputs_equal_the_modules_own_and_have_valid_proofs() -> None:
    work, done = worked()
    assert result_of(work.attempt()).objection == ""
    assert (done.units, done.fault, done.ended) == (-(-ROWS // BATCH), False, "")
    assert WANTED.shape == (ROWS, 3)
    assert_outputs(done.result, WANTED)
    assert len(done.result) == REQUEST.size.state_bytes
    for leaf in range(done.units + 1):
        result_of(work.show(leaf, Part.WEIGHTS)).check(done.root, done.units + 1, leaf)
    assert judge_result(done).status is ClaimStatus.VALID


def one_row(batch: int, found: Tensor) -> Tensor:
    """Falsify one value of one example, which a norm over the batch would hide."""
    found[-1, 0] += 0.01 * found[-1].norm()
    return found


@pytest.mark.parametrize(
    "spoil",
    [
        lambda batch, found: torch.zeros_like(found),
        lambda batch, found: found.to(torch.bfloat16).float(),
        lambda batch, found: found * 1.001,
        lambda batch, found: found.roll(1, 0) if len(found) > 1 else found + 1,
        lambda batch, found: found.masked_fill(found == found.max(), torch.nan),
        one_row,
    ],
    ids=["nothing", "half precision", "a little more", "in another order", "not a number", "one number"],
)
def test_falsified_outputs_are_rejected(spoil: Spoil) -> None:
    found = judge_result(worked(spoil=spoil)[1])
    assert found.status is ClaimStatus.INVALID and found.reason


def test_bf16_outputs_are_valid_inconclusive_or_invalid(monkeypatch) -> None:
    monkeypatch.setattr("secrets.randbits", lambda bits: 0)  # The juror's seed moves its tolerance, around 1.4 % here.
    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(6, 32), nn.GELU(), nn.Linear(32, 8))
    order = posted(prepare_request(PredictJob(model=module, data=torch.randn(16, 6), batch_size=8, precision="bf16")))

    def verdict(*factors: float) -> ClaimStatus:
        return judge_result(worked(order, lambda batch, found: found * factors[batch])[1], order).status

    assert result_of(PredictionWork(order, CPU).attempt()).objection == ""
    assert verdict(1.001, 1.001) is ClaimStatus.VALID  # false in float32
    assert verdict(1, 1.015) is ClaimStatus.INCONCLUSIVE
    assert verdict(1.015, 2) is verdict(2, 1.015) is ClaimStatus.INVALID


def test_a_result_that_differs_from_the_claim_is_rejected() -> None:
    done = worked()[1]
    other = worked(spoil=lambda batch, found: found + 1)[1]
    short = write_tensors({OUTPUTS: WANTED.numpy()[1:]})
    for result in (b"", done.result[:-1], short, other.result):
        assert judge_result(replace(done, result=result)).status is ClaimStatus.INVALID
    assert judge_result(replace(done, units=done.units + 1)).status is ClaimStatus.INVALID


def test_another_worker_resumes_a_stopped_job() -> None:
    half = worked(stop=5)[1]
    assert (half.units, half.ended) == (5, "stopped") and judge_result(half).status is ClaimStatus.VALID
    rest = REQUEST.remaining_after(half.units, cid_of(half.result), half.result)
    assert (rest.units, rest.order.blobs[-1]) == (REQUEST.units - 5, cid_of(half.result))
    whole = worked(posted(rest))[1]
    assert_outputs(whole.result, WANTED)
    assert whole.result == worked()[1].result, "the same batches give the same bits"
    assert judge_result(whole, posted(rest)).status is ClaimStatus.VALID
    invented = write_tensors({OUTPUTS: np.zeros((5 * BATCH, 3), np.float32)})
    other = worked(posted(REQUEST.remaining_after(5, cid_of(invented), invented)))[1]
    assert judge_result(other, posted(rest)).status is ClaimStatus.INVALID


class Looks(nn.Module):
    """An embedding lookup for the indices 0 to 3."""

    def __init__(self) -> None:
        super().__init__()
        self.rows = nn.Embedding(4, 2)

    def forward(self, x: Tensor) -> Tensor:
        found: Tensor = self.rows(x.sum(1).long())
        return found


def test_a_failing_order_is_valid_only_up_to_the_failing_batch() -> None:
    order = posted(prepare_request(PredictJob(model=Looks(), data=torch.arange(8.0)[:, None] / 2, batch_size=2)))
    assert judge_result(worked(order)[1], order).status is ClaimStatus.VALID
    order = posted(prepare_request(PredictJob(model=Looks(), data=torch.arange(20.0)[:, None] / 2, batch_size=2)))
    done = worked(order)[1]
    assert (done.units, done.fault) == (4, True) and "index out of range" in done.ended
    assert judge_result(done, order).status is ClaimStatus.VALID
    lazy = replace(worked(order, stop=2)[1], fault=True)
    assert judge_result(lazy, order).reason == "the next batch does not fail, and the order is not at fault"


class Named(nn.Module):
    """Takes named inputs and returns integers."""

    def forward(self, words: Tensor, weight: Tensor) -> Tensor:
        return (words * weight[:, None]).argmax(1)


def test_inputs_may_be_named_and_outputs_may_have_any_dtype() -> None:
    data = {"words": torch.randint(0, 99, (10, 5)), "weight": torch.rand(10)}
    job_request, expected = sample_prediction(Named(), data)
    assert expected.dtype == torch.int64
    done = worked(posted(job_request))[1]
    assert np.array_equal(read_tensors(done.result)[OUTPUTS], expected.numpy())
    assert judge_result(done, posted(job_request)).status is ClaimStatus.VALID


class Given(nn.Module):
    def __init__(self, what: Any) -> None:
        super().__init__()
        self.what = what
        self.count = nn.Buffer(torch.zeros(1))

    def forward(self, x: Tensor) -> Any:
        return self.what(self, x)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("what", "message"),
    [
        (lambda module, x: x.mean(), "with a row for each example"),
        (lambda module, x: (x, x), "returns tuple, not a tensor"),
        (lambda module, x: x.bfloat16().float(), "computes in bfloat16"),
        (lambda module, x: x + module.count.add_(1), "writes to count"),
        (
            lambda module, x: x.expand(-1, 1 << 18)[..., None].expand(-1, -1, 128),
            r"produces 128000 MiB .*give 511 examples",
        ),
    ],
)
def test_undeliverable_outputs_are_refused_before_submission(what: Any, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        prepare_request(PredictJob(model=Given(what), data=torch.ones(1_000, 1), batch_size=4))


def test_hostile_orders_are_refused_when_they_are_loaded() -> None:
    assert isinstance(REQUEST.order, PredictOrder)
    for changes, field in (
        ({"batches": 11}, "batches"),
        ({"first_batch": 2}, "first_outputs"),
        ({"fixed": None}, "fixed"),
    ):
        job_request = replace(REQUEST, order=altered(REQUEST.order, **changes))
        with pytest.raises(LocalError) as refused:
            PredictionWork(posted(job_request), CPU)
        assert refused.value.field == field


def test_a_juror_fetches_only_the_examples_that_it_verifies() -> None:
    order = posted(prepare_request(PredictJob(model=nn.Linear(4_096, 1), data=torch.ones(1_000, 4_096), batch_size=10)))
    done = worked(order)[1]
    fetched_chunks = set[int]()
    found = result_of(judge(order, case_of(task_of(order, done), done.result), fetched_chunks.update))
    assert found.status is ClaimStatus.VALID
    assert 4 <= len(fetched_chunks) <= 8, "of 63 chunks"
