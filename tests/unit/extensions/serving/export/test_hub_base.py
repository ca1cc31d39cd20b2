"""A merged folder has all files of a base model on the hub, or the export fails."""

import json

import pytest

import cyxnode
from cyxnode.protocol.errors import LocalError
from support.hubs.hub_server import serving, use_hub
from support.models.random_adapters import save_adapter
from support.models.tiny_model import save_tiny_model

transformers = pytest.importorskip("transformers", reason="needs the extra finetune")
pytestmark = pytest.mark.slow


@pytest.fixture
def hub(tmp_path, monkeypatch):
    base = save_tiny_model(tmp_path / "hub/me/tiny")
    (base / "LICENSE").write_text("terms")
    save_adapter(transformers.AutoModelForCausalLM.from_pretrained(base), tmp_path / "adapter")
    config = tmp_path / "adapter/adapter_config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"base_model_name_or_path": "me/tiny"}))
    with serving(tmp_path / "hub") as server:
        use_hub(server, monkeypatch)
        yield server


def test_a_failed_listing_fails_the_export_and_its_fix_works(hub, tmp_path):
    with pytest.raises(LocalError, match="cannot be listed") as failure:
        cyxnode.export(tmp_path / "adapter", tmp_path / "merged")
    assert not (tmp_path / "merged").exists()
    cyxnode.export(tmp_path / "adapter", tmp_path / "cached", base=failure.value.fix.partition("--base ")[2])
    hub.lists_files = True
    assert (cyxnode.export(tmp_path / "adapter", tmp_path / "merged").path / "LICENSE").read_text() == "terms"


def test_a_listed_file_that_cannot_be_fetched_is_named(hub, tmp_path, monkeypatch):
    monkeypatch.setattr("huggingface_hub.HfApi.list_repo_files", lambda *_, **__: ["LICENSE", "NOTICE"])
    with pytest.raises(LocalError, match=r"cannot be downloaded: NOTICE \("):
        cyxnode.export(tmp_path / "adapter", tmp_path / "merged")
    assert not (tmp_path / "merged").exists()
