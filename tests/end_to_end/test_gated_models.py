"""A gated model on a local network of real processes, with and without nodes that have access."""

import json

import pytest
from torch import nn

import cyxnode
from support.hubs.hub_server import serving, use_hub
from support.processes.commands import in_process

pytest.importorskip("transformers")
pytestmark = pytest.mark.long
JOB = """
import cyxnode, torch
from torch import nn
model = nn.Sequential(cyxnode.from_hub("me/gated", lambda: nn.Linear(8, 4096), dtype=torch.float32), nn.Linear(4096, 2))
data, validation, epochs = (torch.randn(8, 8), torch.arange(8) % 2), 0, 1
"""


@pytest.fixture
def hub(tmp_path, monkeypatch):
    from safetensors.torch import save_file

    (tmp_path / "me/gated").mkdir(parents=True)
    save_file(nn.Linear(8, 4096).bfloat16().state_dict(), tmp_path / "me/gated/model.safetensors")
    with serving(tmp_path) as server:
        use_hub(server, monkeypatch)
        server.gated["me/gated"] = "granted"
        monkeypatch.setenv("HF_ENDPOINT", server.url)
        monkeypatch.setenv("HF_TOKEN", "granted")
        yield server


def downloads(hub) -> int:
    """Count the downloads of whole files."""
    return hub.sent_bytes // (hub.folder / "me/gated/model.safetensors").stat().st_size


def train():
    exec(JOB, job := {})
    return cyxnode.train(job["model"], job["data"], validation=0, epochs=1)


def test_nodes_with_access_download_it(hub, monkeypatch, capsys):
    monkeypatch.setenv("CYXNODE_GATED_MODELS", "1")
    with cyxnode.local_network(nodes=2):
        assert train().outcome == "completed"
    assert downloads(hub) == 2, "by the worker and its juror"
    assert not list((hub.folder / "cache").rglob("*.safetensors"))
    assert "to upload them" not in capsys.readouterr().err


def test_without_such_nodes_the_buyer_uploads_it(hub, tmp_path, capsys):
    (tmp_path / "job.py").write_text(JOB)
    with cyxnode.local_network(nodes=1) as network:
        assert train().outcome == "completed" and "to upload them" in capsys.readouterr().err
        options = "--rpc", network.rpc, "--faucet", "--json"
        result = in_process(network.home, "submit", "train", str(tmp_path / "job.py"), *options)
    assert json.loads(result.stdout)["outcome"] == "completed" and "to upload them" in result.stderr
    assert downloads(hub) == 1
