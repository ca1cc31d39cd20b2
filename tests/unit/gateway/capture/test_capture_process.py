"""Tests the end of the capture process, and its use of the operator's hub token."""

import json
import sys

import pytest
import trio

from cyxnode.gateway.capture.child import ModelService
from cyxnode.gateway.capture.messages import CaptureTask
from cyxnode.gateway.capture.process import CaptureProcess
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from support.hubs.hub_server import COMMIT, serving, use_hub
from support.models.tiny_model import conversations, save_tiny_model


@pytest.mark.parametrize(
    ("code", "timeout_s", "cause"),
    [
        ("raise SystemExit('no memory left')", float("inf"), "no memory left"),
        ("input(); input()", 0.1, "took more than"),
    ],
)
async def test_a_process_that_dies_or_hangs_refuses_the_job(tmp_path, monkeypatch, code, timeout_s, cause):
    open_process = trio.lowlevel.open_process
    monkeypatch.setattr(
        trio.lowlevel, "open_process", lambda _, **more: open_process([sys.executable, "-c", code], **more)
    )
    monkeypatch.setattr("cyxnode.gateway.capture.process.FINETUNING_CAPTURE_TIMEOUT_S", timeout_s)
    with pytest.raises(LocalError, match=cause):
        await CaptureProcess(tmp_path / "capture", print).capture(CaptureTask(FinetuneSpec()))
    assert not (tmp_path / "capture").exists()


def test_an_added_key_reaches_only_public_models_even_if_the_owner_has_cached_others(tmp_path, monkeypatch):
    pytest.importorskip("transformers")
    from huggingface_hub import hf_hub_download

    from cyxnode.gateway.capture.hub_access import check_hub_access

    bases = {"on-public": "me/public", "on-private": "me/private", "on-folder": str(tmp_path)}
    for name in ("public", "gated", "private", *bases):
        (tmp_path / "me" / name).mkdir(parents=True)
        (tmp_path / "me" / name / "config.json").write_text("{}")
    for name, base in bases.items():
        (tmp_path / "me" / name / "adapter_config.json").write_text(json.dumps({"base_model_name_or_path": base}))
    settings = {"upload_base": True, "node": base58(bytes(range(32))), "revision": COMMIT}
    with serving(tmp_path) as hub:
        use_hub(hub, monkeypatch)
        monkeypatch.setenv("HF_TOKEN", "hf_test")
        hub.gated["me/gated"] = hub.private["me/private"] = "hf_test"
        for name in ("me/gated", "me/private"):
            hf_hub_download(name, "config.json")
        hub.requests.clear()
        for model in ("me/public", "me/on-public", str(tmp_path / "me/on-public")):
            check_hub_access(FinetuneSpec(model=model, **settings))
        for model in ("me/gated", "me/private", "me/on-private", "me/on-folder", str(tmp_path / "me/on-private")):
            with pytest.raises(LocalError, match=r"^model: .*(not a public model|local path)"):
                check_hub_access(FinetuneSpec(model=model))
        assert not any("authorization" in headers for headers in hub.requests)
        hub.status = 503
        with pytest.raises(LocalError, match="does not say whether"):
            check_hub_access(FinetuneSpec(model="me/private"))


@pytest.mark.slow
def test_a_second_finetuning_comes_from_the_homes_cache_with_all_that_the_gateway_keeps(tmp_path, monkeypatch):
    pytest.importorskip("peft")
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    (data := tmp_path / "chats.jsonl").write_bytes(conversations(12))
    spec = FinetuneSpec(model=save_tiny_model(tmp_path / "tiny", layers=1), data=data, hold_out=True, validation=0.25)
    first = ModelService().reply_to("capture", CaptureTask(spec, is_owner=True, home=tmp_path))
    monkeypatch.setattr("cyxnode.prepare.finetuning.lora.lora_data", lambda *_: pytest.fail("it was captured"))
    second = ModelService().reply_to("capture", CaptureTask(spec.updated({"lr": 0.5}), is_owner=True, home=tmp_path))
    assert second.value.request.order.learning_rate_nano == 500_000_000
    assert second.value.settings.spec == first.value.settings.spec | {"learning_rate": 0.5}
    assert first.notes and first.value.cases
    assert (second.notes, second.value.cases) == (first.notes, first.value.cases)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["capture", "preview"])
async def test_the_process_of_a_finetuning_skips_the_imports_that_the_command_skips(tmp_path, monkeypatch, method):
    pytest.importorskip("peft")
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")
    (data := tmp_path / "chats.jsonl").write_bytes(conversations(12))
    spec = FinetuneSpec(model=save_tiny_model(tmp_path / "tiny", layers=1), data=data)
    process = CaptureProcess(tmp_path / "capture", print)
    try:
        await getattr(process, method)(CaptureTask(spec, is_owner=True))
        imported = {line.rpartition("|")[2].strip() for line in (tmp_path / "capture/stderr").read_text().splitlines()}
    finally:
        await process.close()
    assert "transformers.utils" in imported
    assert not {name for name in imported if name.startswith(("bitsandbytes.", "scipy.", "sklearn."))}
