"""Measures a script in the real sandbox. Only the GPU's driver is a stand-in."""

import pytest
import trio

from cyxnode.executor.device.gpus import GpuReading
from cyxnode.extensions.scripts.sandbox import live_usage
from cyxnode.protocol.messages.scripts import GpuFigures
from cyxnode.protocol.slots import DeviceSlot
from support.processes.script_sandbox import ScriptNode, needs_bubblewrap

pytestmark = needs_bubblewrap
FORKING = """
import os, signal
data = b"x" * 200_000_000
for _ in range(3):
    if not os.fork():
        signal.pause()
print("ready")
{}
"""


async def usage_of(tmp_path, script, is_settled=lambda usage: True, **launch):
    node = ScriptNode(tmp_path)
    job = await node.job(script)
    assert await node.sandbox.usage(job.id) is None
    usages = []

    async def measure():
        await job.wait_for("ready")
        while not (usages and is_settled(usages[-1])):
            usages.append(await node.sandbox.usage(job.id))
            await trio.sleep(0.1)

    await job.run(measure, **launch)
    assert await node.sandbox.usage(job.id) is None
    return usages[-1]


async def test_an_idle_script_uses_no_core_and_its_shared_pages_count_once(tmp_path):
    usage = await usage_of(tmp_path, FORKING.format("signal.pause()"), lambda usage: not usage.millicores)
    assert 200e6 < usage.ram_bytes < 300e6 and usage.ram_limit_bytes == 2 * 10**9 and usage.gpus == ()


@pytest.mark.parametrize("work", ["while True: pass", "while True: os.system('true')"])
async def test_a_busy_script_and_its_brief_children_use_the_cpu(tmp_path, work):
    usage = await usage_of(tmp_path, FORKING.format(work), lambda usage: usage.millicores)
    assert 0 < usage.millicores <= 1_000 * usage.cores


async def test_only_the_jobs_own_gpu_is_shown(tmp_path, monkeypatch):
    readings = GpuReading("other", 8, 7, 0.1, None, None), GpuReading("ours", 100, 40, 0.75, None, None)
    monkeypatch.setattr(live_usage, "read_gpus", lambda: readings)
    monkeypatch.setattr(live_usage, "gpu_minors", lambda: {"GPU-a": 0, "GPU-b": 1})
    slot = DeviceSlot("cuda", ("cuda",), ram_mb=2_000, judging_mb=0, gpu_id="GPU-b")
    usage = await usage_of(tmp_path, "import signal\nprint('ready')\nsignal.pause()", slots=(slot,))
    assert usage.gpus == (GpuFigures(name="ours", utilization_ppm=750_000, vram_bytes=40, vram_total_bytes=100),)
