"""`cyxnode doctor` and `cyxnode models list` say where models run, and how to get them onto the GPU."""

import json

import pytest
import trio

pytest.importorskip("xllamacpp")

from cyxnode.extensions.serving.backends.llama_cpp.options import ANY_GPU, GpuDevice
from cyxnode.extensions.serving.backends.placement import ModelPlacement
from cyxnode.extensions.serving.provider import model_device
from cyxnode.extensions.serving.provider.checks import check_models
from cyxnode.install import NvidiaGpus, installed_llama_build
from cyxnode.node.checks.checkup import Level
from support.models.byte_gguf import byte_model
from support.programs.vulkan import vulkan_environment

GIB = 1024**3
pytestmark = [pytest.mark.slow, pytest.mark.skipif(installed_llama_build() != "cpu", reason="needs the CPU build")]


@pytest.fixture(autouse=True)
def machine_without_gpu(command, monkeypatch, tmp_path):
    monkeypatch.setattr(model_device, "find_nvidia_gpus", lambda: None)
    monkeypatch.setattr(model_device, "DRM_FOLDER", tmp_path)
    assert command("models", "add", "bytes", "--from", byte_model(tmp_path).path, "--skip-test").code == 0


def diagnose(home):
    (result,) = trio.run(check_models, home, "node")
    return result


def test_a_cpu_build_beside_a_gpu_gets_its_fix_unless_the_owner_chose_the_cpu(command, home, monkeypatch):
    monkeypatch.setattr(model_device, "find_nvidia_gpus", lambda: NvidiaGpus(580, (8.6,)))
    result = diagnose(home)
    assert result.level is Level.WARNING and result.fix.endswith("-m cyxnode.install --llama cu132")
    listing = command("models", "list")
    assert listing.out.split()[-1] == "CPU" and result.fix in listing.err
    (home / "node").mkdir()
    (home / "node/up.toml").write_text('[chosen]\ndevice = "cpu"\nthreads = "3"\n')
    assert diagnose(home).text == "llama.cpp runs models on the CPU, with 3 threads"


@pytest.mark.parametrize(("vram_bytes", "fix"), [(GIB // 2, "--extras llama"), (16 * GIB, "--llama vulkan")])
def test_a_missing_llama_cpp_gets_the_vulkan_build_only_for_a_discrete_gpu(
    home, monkeypatch, tmp_path, vram_bytes, fix
):
    monkeypatch.setattr(model_device, "installed_llama_build", lambda: None)
    (tmp_path / "card0/device").mkdir(parents=True)
    (tmp_path / "card0/device/mem_info_vram_total").write_text(f"{vram_bytes}\n")
    result = diagnose(home)
    assert "cannot serve" in result.text and result.fix.endswith(fix)


@pytest.mark.long
def test_a_vulkan_gpu_is_named_and_so_is_its_absence(command, home, monkeypatch):
    for name, value in vulkan_environment().items():
        monkeypatch.setenv(name, value)
    device = json.loads(command("models", "list", "--json").out)["runs_on"]
    assert device.startswith("llvmpipe") and device.endswith("(Vulkan)") and device in diagnose(home).text
    monkeypatch.delenv("GGML_VK_VISIBLE_DEVICES")
    assert "finds no GPU in the sandbox" in diagnose(home).text


@pytest.mark.parametrize(("free_gib", "gpu", "vram_gib"), [(12, ANY_GPU, 11.5), (8, ANY_GPU, 4), (6, "", 0)])
def test_the_test_of_a_new_model_leaves_room_for_a_running_job(free_gib, gpu, vram_gib):
    card = GpuDevice("CUDA", "RTX 3060", free_gib * GIB, 12 * GIB)
    device = model_device.ModelDevice(ModelPlacement(gpu=ANY_GPU), gpu=card)
    assert device.test_placement() == ModelPlacement(gpu=gpu, vram_bytes=vram_gib * GIB)
    assert [device.device_text(size * GIB) for size in (11, 12)] == ["RTX 3060 (CUDA)", "RTX 3060 (CUDA) and CPU"]
