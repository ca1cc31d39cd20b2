"""Every example without a pretrained model passes the trial on the mock GPU, trains, and is accepted by a CPU juror."""

from __future__ import annotations

import runpy
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest
import torch

import mock_cuda
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.predicting.work import PredictionWork
from cyxnode.executor.steps.layout import array_of
from cyxnode.executor.steps.order import check_order
from cyxnode.executor.training.work import TrainingWork
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.protocol.order import encode_order
from cyxnode.protocol.ports.compute import Order
from support.training.device_comparison import judge_steps
from support.training.predict_orders import assert_outputs, posted, sample_prediction
from support.training.training_orders import CPU, result_of

EXAMPLES = Path(__file__).parents[2] / "examples"
SOURCES = {path.stem: path.read_text() for path in sorted(EXAMPLES.glob("*.py"))}
FROM_HUB = [name for name, source in SOURCES.items() if "from_pretrained" in source]
SMALL = [name for name in SOURCES if name not in (*FROM_HUB, "predict_pictures")]


def order_of_example(name):
    prepared = prepare(read_job(EXAMPLES / f"{name}.py")[0])
    blobs = dict(prepared.blobs)
    return Order(encode_order(prepared.order), blobs), check_order(prepared.order, blobs)


@pytest.mark.parametrize("name", SMALL)
@pytest.mark.gpu
def test_an_example_runs_on_a_gpu(device, monkeypatch, tmp_path, name):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "digits", raising=False)
    if name == "going_on":
        weights = read_job(EXAMPLES / "digits.py")[0].model.state_dict()
        Path("digits.safetensors").write_bytes(write_tensors({key: array_of(one) for key, one in weights.items()}))
    order, checked = order_of_example(name)
    with mock_cuda.without_cudnn() if name == "lstm" else nullcontext():
        work = TrainingWork(order, device)
        assert result_of(work.attempt(deadline=0.0)).objection == ""
        done = result_of(work.repeat(3))
        assert (done.units, done.fault) == (3, False)
        mock_cuda.configure(rounding=1e-7)
        assert judge_steps(checked, device, CPU, 1)[1] == ""


@pytest.mark.gpu
def test_the_model_of_predict_pictures_predicts_on_a_gpu(device):
    shapes = runpy.run_path(str(EXAMPLES / "shapes.py"))
    job_request, expected = sample_prediction(shapes["model"], torch.rand(9, 3, shapes["SIDE"], shapes["SIDE"]))
    work = PredictionWork(posted(job_request), device)
    assert result_of(work.attempt()).objection == ""
    assert_outputs(result_of(work.work()).result, expected)
    assert mock_cuda.take_counts().launches_of("cuDNN")
