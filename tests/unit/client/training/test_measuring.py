"""The buyer's CPU does not evaluate a model whose batches need a GPU."""

import pytest
import torch

from cyxnode.client.training.measuring import measured_means, measured_whole
from cyxnode.frontend.jobs.job import Job, prepare


def test_metrics_of_a_job_for_gpus_are_left_out_with_a_warning(monkeypatch):
    data = (torch.randn(40, 4), torch.arange(40) % 2)
    prepared = prepare(Job(model=torch.nn.Linear(4, 2), data=data, batch_size=4, metrics=["f1"]))
    weights = {name: tensor.numpy() for name, tensor in prepared.model.state_dict().items()}
    assert "loss" in measured_means(prepared, weights)
    monkeypatch.setattr("cyxnode.client.training.measuring.LARGE_UNIT_MFLOP", 0)
    assert measured_means(prepared, weights) == {}
    with pytest.warns(UserWarning, match="f1 is not computed: the job needs a GPU"):
        assert measured_whole(prepared, b"") == {}
