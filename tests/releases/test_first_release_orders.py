"""Order files that release 0.1.0 accepted give a training of the same length."""

import json
from pathlib import Path

import numpy as np
import pytest

from cyxnode.prepare.request import prepare_request
from releases.stored_home import unpack

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore::UserWarning")]
ORDER = """kind = "train"
model = {graph = "graph.json"}
data = {source = "data.npz"}
training = {learning_rate = "1e-2", batch_size = 4, epochs = 2, optimizer = "sgd", momentum = 0.9, weight_decay = 0.01}
job = {budget_cyx = 1.5, device = "any", region = 5, unsandboxed_ok = true, wait_seconds = 0, memory_mb = 0}
"""


def test_a_text_lacks_only_the_windows_that_overlap_its_held_out_end(tmp_path):
    """Those fill one of the nine batches that release 0.1.0 had in each of three epochs."""
    unpack(Path(__file__).parent / "145b2eb", tmp_path)
    job_request = prepare_request(tmp_path / "orders" / "letters.toml")
    assert (job_request.what, job_request.terms.budget) == ("training of 24 steps", 5_000_000)


@pytest.mark.parametrize("dtype", ["uint8", "bool"])
def test_tokens_may_have_any_integer_type_and_settings_any_form(dtype, tmp_path):
    embedding = {"id": "e", "op": "Embedding", "args": {"num_embeddings": 2, "embedding_dim": 2}, "in": ["input"]}
    graph = {"version": 1, "input": {"shape": [3], "dtype": "int64"}, "nodes": [embedding], "output": "e"}
    (tmp_path / "graph.json").write_text(json.dumps(graph))
    tokens = np.arange(90).reshape(30, 3) % 2
    np.savez(tmp_path / "data.npz", x=tokens.astype(dtype), y=tokens.astype("int32"))
    (tmp_path / "order.toml").write_text(ORDER)
    job_request = prepare_request(tmp_path / "order.toml")
    assert (job_request.what, job_request.terms.budget) == ("training of 12 steps", 1_500_000)
