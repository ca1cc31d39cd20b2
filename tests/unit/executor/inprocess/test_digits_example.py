"""The example that the documentation shows: it must learn, whatever the seed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from cyxnode.executor.steps.order import check_order
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from support.training.training_orders import finished

EXAMPLE = Path(__file__).parents[4] / "examples" / "digits.py"


@pytest.mark.long
@pytest.mark.parametrize("seed", [pytest.param(0, marks=pytest.mark.soak), 2**53])
def test_digits_reach_the_promised_accuracy(seed: int) -> None:
    job, _ = read_job(EXAMPLE)
    prepared = prepare(replace(job, recipe=replace(job.recipe, seed=seed)))
    _, _, outcome = finished(check_order(prepared.order, prepared.blobs))
    assert outcome.metrics_micro[1] >= 970_000
