"""A node that had a GPU waits for it, and never sells its CPU instead."""

import pytest
import trio

from cyxnode.client.profile import Profile
from cyxnode.node.config import ProviderConfig
from cyxnode.node.expected_gpu import DeviceRecord, GpuMissing, start_with_gpu
from cyxnode.node.process import NodeProcess
from cyxnode.node.provider import _open_compute
from support.market.fixed_slots import cpu_slot
from support.processes.commands import in_process


async def test_a_gpu_of_an_earlier_release_is_expected_until_the_node_has_run_without_it(tmp_path, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    config = ProviderConfig(profile=Profile(tmp_path, "node", None, "http://127.0.0.1:1", None))
    folder = config.profile.identity()[1]
    (folder / "gpu-checked").mkdir()
    with pytest.raises(GpuMissing, match=r"no CUDA device is visible.*--device cpu"):
        async with _open_compute(config, print):
            pass
    DeviceRecord(folder).save([cpu_slot(1_024)])
    assert DeviceRecord(folder).kind == "cpu"


@pytest.mark.parametrize("is_stopped", [False, True])
async def test_the_start_is_repeated_until_the_gpu_works_or_the_node_is_stopped(autojump_clock, tmp_path, is_stopped):
    attempts_s = []
    stop = trio.Event()

    async def start():
        attempts_s.append(trio.current_time())
        if len(attempts_s) == 4:
            return "running"
        if is_stopped:
            stop.set()
        raise ExceptionGroup("from a nursery", [GpuMissing("/dev/nvidia-uvm is missing")])

    process = NodeProcess(tmp_path)
    with process.claimed():
        result = await start_with_gpu(start, process, stop)
        assert "nvidia-uvm" in NodeProcess(tmp_path).find().facts["gpu_missing"]
    assert (result, attempts_s) == ((None, [0]) if is_stopped else ("running", [0, 5, 15, 35]))


def test_a_price_that_was_chosen_for_the_gpu_is_not_applied_to_the_cpu(tmp_path):
    (tmp_path / "node").mkdir()
    (tmp_path / "node/device").write_text("cuda")
    (tmp_path / "node/up.toml").write_text('[chosen]\nrate = "0.4"\n')
    assert "0.4 CYX was chosen for the GPU" in in_process(tmp_path, "up", "--device", "cpu").stderr
    assert "has not joined" in in_process(tmp_path, "up", "--device", "cpu", "--rate", "0.02").stderr
