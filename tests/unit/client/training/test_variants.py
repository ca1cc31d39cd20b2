"""The variants of a training order what separate captures would, and share all that they can."""

import pytest

from cyxnode.client.training.variants import plans_for
from cyxnode.prepare.spec import FinetuneSpec, TrainSpec
from support.models.tiny_model import conversations, save_tiny_model

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore")]
JOB_FILE = """
import torch
model = torch.nn.Linear(2, 1)
data = torch.randn(40, 2), torch.randn(40, 1)
batch_size = 8
"""


def test_each_variant_of_a_job_file_has_its_own_settings_and_the_same_inputs(tmp_path):
    (tmp_path / "job.py").write_text(JOB_FILE)
    plans = plans_for(TrainSpec(job=tmp_path / "job.py"), [{"lr": 0.5}, {"lr": 0.25, "run_name": "slow"}])
    assert [plan.request.order.learning_rate_nano for plan in plans] == [500_000_000, 250_000_000]
    assert [plan.describe().spec["learning_rate"] for plan in plans] == [0.5, 0.25]
    assert [plan.request.terms.name for plan in plans] == ["job", "slow"]
    assert plans[0].request.blobs.keys() == plans[1].request.blobs.keys()


def test_ranks_share_their_data(tmp_path):
    (tmp_path / "chats.jsonl").write_bytes(conversations(8))
    spec = FinetuneSpec(model=save_tiny_model(tmp_path / "tiny", layers=1), data=tmp_path / "chats.jsonl")
    first, second = plans_for(spec, [{"rank": 2}, {"rank": 4}])
    assert first.request.order.train == second.request.order.train
    assert [plan.describe().spec["alpha"] for plan in (first, second)] == [4, 8]
