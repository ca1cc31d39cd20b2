"""The sandbox on unusual hosts: a relative interpreter path, WSL2's drives, and a driver that minds hidden GPUs."""

import os
import subprocess
import sys
from contextlib import nullcontext

import pynvml
import pytest

from cyxnode.executor.device import gpus
from cyxnode.executor.sandbox import landlock, sandbox
from cyxnode.executor.sandbox.launch import WorkerSettings
from cyxnode.executor.sandbox.ranks import launch
from cyxnode.executor.sandbox.ranks.messages import GPU_REFUSED_EXIT_CODE
from cyxnode.protocol.errors import DeviceFailed
from support.harness.patience import HANG_S


def output(python, code, folder):
    return subprocess.run([python, "-c", code], cwd=folder, capture_output=True, timeout=HANG_S, check=True).stdout


@pytest.mark.skipif(sandbox.choose_sandbox("auto") == "none", reason="bubblewrap does not run")
def test_an_interpreter_that_was_started_by_a_relative_path_keeps_bubblewrap(tmp_path):
    code = "from cyxnode.executor.sandbox.sandbox import choose_sandbox; print(choose_sandbox('auto'))"
    assert output(os.path.relpath(sys.executable, tmp_path), code, tmp_path) == b"bubblewrap\n"


KEPT_OPEN = """
import os
from cyxnode.executor.sandbox import landlock
assert landlock.restrict_to_libraries(os.getcwd())
def is_here(number):
    try:
        return os.path.samestat(os.fstat(number), os.stat("."))
    except OSError:
        return False
print(sum(map(is_here, range(64))))
"""


@pytest.mark.skipif(not landlock.version(), reason="this kernel has no Landlock")
@pytest.mark.parametrize("is_procfs", [False, True])
def test_a_folder_that_landlock_allows_stays_open(tmp_path, is_procfs):
    """The kernel then cannot drop its inode, and with it the rule."""
    assert int(output(sys.executable, KEPT_OPEN, "/proc/sys/vm" if is_procfs else tmp_path)) == 1


@pytest.mark.parametrize(("opened", "refuses"), [(3, False), (2, True)])
def test_a_gpu_that_nvml_counts_and_cannot_open_is_noticed(monkeypatch, opened, refuses):
    def handle(index):
        if index >= opened:
            raise pynvml.NVMLError(pynvml.NVML_ERROR_NO_PERMISSION)
        return index

    answers = {"nvmlInit": int, "nvmlShutdown": int, "nvmlDeviceGetCount": lambda: 3}
    for name, answer in (answers | {"nvmlDeviceGetHandleByIndex": handle}).items():
        monkeypatch.setattr(pynvml, name, answer)
    assert gpus.nvml_refuses_a_gpu() is refuses


@pytest.mark.parametrize(
    ("failure", "starts"), [("", [False]), ("NVML", [False, True]), ("the ranks cannot connect", [False])]
)
async def test_ranks_get_the_files_of_other_gpus_only_if_nvml_demands_them(monkeypatch, failure, starts):
    def start(command, environment):
        assert "/dev/nvidia0" in command and "/dev/nvidia1" in command
        third_is_there.append("/dev/nvidia2" in command)
        return nullcontext()

    async def first_frame(pipe, within_s):
        if failure and not third_is_there[-1]:
            script = f"echo {failure} >&2; exit {GPU_REFUSED_EXIT_CODE if failure == 'NVML' else 1}"
            async with start_process(["/bin/sh", "-c", script], {}) as failing_pipe:
                await failing_pipe.receive(silence_max_s=within_s)

    start_process = launch.RanksPipe.start
    third_is_there = []
    monkeypatch.setattr(sandbox, "gpu_minors", lambda: {"GPU-a": 0, "GPU-b": 1, "GPU-c": 2})
    monkeypatch.setattr(launch.RanksPipe, "start", start)
    monkeypatch.setattr(launch, "first_frame", first_frame)
    slots = [WorkerSettings(sandbox="bubblewrap", device="cuda", memory_bytes=1, gpu=gpu) for gpu in ("GPU-a", "GPU-b")]
    with pytest.raises(DeviceFailed, match=failure) if "connect" in failure else nullcontext():
        async with launch.rank_worker(slots):
            pass
    assert third_is_there == starts
