"""llama.cpp's GPU path in the product's sandbox, on Mesa's lavapipe, and the completion check of `make gpu`."""

from pathlib import Path

import msgspec
import numpy as np
import psutil
import pytest

pytest.importorskip("xllamacpp")

from cyxnode.executor.local_slots import SlotPlan
from cyxnode.executor.sandbox.sandbox import choose_sandbox
from cyxnode.extensions.serving.provider import gpu_checks as completion
from cyxnode.extensions.serving.provider.model_device import find_model_device
from support.models.byte_gguf import byte_model, respond, serving
from support.programs.vulkan import BACKEND, vulkan_environment

pytestmark = pytest.mark.slow


def assert_gpu_process_is_confined(model_path, secret):
    folders = [Path(f"/proc/{child.pid}") for child in psutil.Process().children(recursive=True)]
    (process,) = [folder for folder in folders if str(BACKEND) in (folder / "maps").read_text()]
    assert "Seccomp:\t2" in (process / "status").read_text()
    assert Path(f"{process}/root{model_path}").exists() and not Path(f"{process}/root{secret}").exists()


@pytest.mark.long
async def test_a_completion_runs_with_all_layers_on_the_gpu_in_the_sandbox(monkeypatch, tmp_path):
    if choose_sandbox("auto") != "bubblewrap":
        pytest.skip("NO SANDBOX HERE")
    for name, value in vulkan_environment().items():
        monkeypatch.setenv(name, value)
    # A prompt of a few tokens spares lavapipe compiling the shaders for large batches.
    task = msgspec.structs.replace(completion.TASK, prompts=("a",), plain=True, num_predict=16)
    monkeypatch.setattr(completion, "TASK", task)
    files = byte_model(tmp_path, context=256)
    secret = tmp_path / "key.json"
    secret.touch()
    device = await find_model_device(SlotPlan())
    async with serving(files, hardware=device.placement) as on_gpu, serving(files) as on_cpu:
        placement = on_gpu.placement
        assert (placement.backend, placement.gpu_layers, placement.layers) == ("Vulkan", 2, 2)
        assert placement.vram_bytes > 0 and on_cpu.placement.gpu_layers == 0
        response = await respond(on_gpu, task)
        expected = await respond(on_cpu, task)
        assert response.tokens == expected.tokens and len(set(response.tokens)) > 8
        assert response.trace != expected.trace  # a GPU rounds differently
        np.testing.assert_allclose(np.frombuffer(response.trace, "f4"), np.frombuffer(expected.trace, "f4"), atol=0.02)
        passed, detail = await completion.verify_mutually(on_gpu, on_cpu)
        assert passed, detail
        assert_gpu_process_is_confined(files.path, secret)


@pytest.mark.long
def test_a_model_takes_the_vram_reserved_for_it_and_gives_up_sequences_before_layers(tmp_path):
    from support.serving.model_memory import KINDS, LAYERS, allocations, announced_case

    cases = {kind: announced_case(kind, tmp_path) for kind in KINDS}
    dense = cases["dense"] | {"sequences": 8}
    adapter = tmp_path / "adapter.gguf"
    with adapter.open("wb") as file:
        file.truncate(dense["limit_bytes"] // 3)
    cases["double"] = dense | {"limit_bytes": 2 * dense["limit_bytes"]}
    cases["small"] = dense | {"limit_bytes": 2 * dense["limit_bytes"] // 3}
    cases["adapter"] = dense | {"adapters": [str(adapter)]}
    results = dict(zip(cases, allocations(list(cases.values())), strict=True))
    for kind in KINDS:
        assert results[kind]["gpu_layers"] == LAYERS, kind
        assert 1 <= cases[kind]["limit_bytes"] / results[kind]["vram_bytes"] <= 1.2, kind
    assert (results["double"]["gpu_layers"], results["double"]["sequences"]) == (LAYERS, 2)
    split = results["small"]
    assert 0 < split["gpu_layers"] < LAYERS and split["sequences"] == 1
    assert split["vram_bytes"] <= cases["small"]["limit_bytes"]
    assert results["adapter"]["gpu_layers"] == split["gpu_layers"]


async def test_the_completion_check_passes_on_the_cpu_and_fails_for_a_wrong_result(monkeypatch, tmp_path):
    files = byte_model(tmp_path)
    monkeypatch.setattr(completion, "MODEL", files.path)
    passed, detail = await completion.check_completion(SlotPlan("cpu", threads=1))
    assert passed and "accept each other's completions" in detail, detail
    async with (
        serving(files, template="Another prompt: {{ messages[0].content }}") as faulty,
        serving(files) as reference,
    ):
        passed, detail = await completion.verify_mutually(faulty, reference)
    assert not passed and "rejects the completion" in detail
