"""Tests real worker processes: determinism, crash and hang detection, cleanup and the sandbox."""

from __future__ import annotations

import dataclasses
import json
import os
import pickle
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest
import trio

from cyxnode.executor.data.mapped import bytes_of
from cyxnode.executor.device.determinism import CpuSettings
from cyxnode.executor.sandbox import landlock
from cyxnode.executor.sandbox.pipes import WorkerPipe
from cyxnode.executor.sandbox.runner import open_runner
from cyxnode.executor.sandbox.sandbox import Sandbox, bubblewrap, choose_sandbox, worker_command
from cyxnode.protocol.errors import ExecutionFailed, LocalError
from support.harness.patience import HANG_S, until
from support.processes.worker_processes import (
    descendants,
    gone,
    ignore,
    runner_without_leaks,
    running,
    warm_parent,
)
from support.serving.worker_orders import altered, long_order, worked
from support.training.training_orders import make_order, posted

pytestmark = pytest.mark.slow
SANDBOX = choose_sandbox("auto")
WITHOUT = "landlock" if landlock.version() else "none"  # the sandbox that is used without bubblewrap
needs_bubblewrap = pytest.mark.skipif(SANDBOX != "bubblewrap", reason="NO SANDBOX HERE: bubblewrap does not run")


async def test_fresh_processes_compute_the_same_bits() -> None:
    order = posted()
    async with runner_without_leaks(warm=1) as runner:
        first = await worked(runner, order)
        second = await worked(runner, order)
    assert first == second
    assert (first.units, first.ended, first.fault) == (24, "", False)
    assert runner.description["workers"] == "forked"
    async with runner_without_leaks(sandbox="none") as other:
        assert other.execution_class == runner.execution_class
        assert await worked(other, order) == first
        assert other.description["sandbox"] == WITHOUT
    assert runner.description["sandbox"] == ("bubblewrap" if SANDBOX == "bubblewrap" else WITHOUT)


@pytest.mark.long
async def test_a_warm_worker_is_kept_until_the_runner_is_released(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.executor.sandbox.pool.WARM_IDLE_MAX_S", 0.2)
    async with runner_without_leaks() as runner:
        await runner.hold()
        assert descendants()
        await worked(runner, posted())
        await until(descendants)
        warm_processes = descendants()
        await trio.sleep(0.5)
        assert running(warm_processes), "a new one stands by, however idle"
        runner.release()
        await gone(warm_processes)


async def test_a_dead_or_hung_parent_costs_no_session_and_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    order = posted()
    async with runner_without_leaks() as runner:
        expected = await worked(runner, order)
        async with runner.work(order) as session:
            parent = warm_parent()
            parent.kill()
            await gone([parent])
            assert await session.work(ignore) == expected
        assert await worked(runner, order) == expected
        successor = warm_parent()
        assert successor != parent

        successor.suspend()
        monkeypatch.setattr("cyxnode.executor.sandbox.pool.WORKER_FORK_TIMEOUT_S", 5.0)
        assert await worked(runner, order) == expected
        await gone([successor])


@needs_bubblewrap
@pytest.mark.long
async def test_workers_are_spawned_instead_of_forked_without_nested_namespaces(monkeypatch: pytest.MonkeyPatch) -> None:
    def forbidding(*arguments: Any, **options: Any) -> tuple[list[str], dict[str, str]]:
        command, environment = worker_command(*arguments, **options)
        return [command[0], "--unshare-user", "--disable-userns", *command[1:]], environment

    monkeypatch.setattr("cyxnode.executor.sandbox.launch.worker_command", forbidding)
    order = posted()
    async with runner_without_leaks() as runner:
        assert (runner.description["workers"], runner.description["seccomp"]) == ("started", "yes")
        first = warm_parent()
        expected = await worked(runner, order)
        await gone([first])
        assert not descendants()
        assert await worked(runner, order) == expected


async def test_memory_is_bounded() -> None:
    huge = [1 << 29]
    document = json.loads(make_order()[1][make_order()[0].program])
    document["training"]["nodes"].insert(0, ["ones.default", [huge], {}, None, ["float32", huge], None])
    first = len(document["tensors"]) + len(document["training"]["inputs"])
    shifted = re.sub(r'{"v": (\d+)}', lambda found: f'{{"v": {_after(int(found[1]), first)}}}', json.dumps(document))
    document = json.loads(shifted) | {"evaluation": document["evaluation"]}
    document["training"]["outputs"] = {name: slot + 1 for name, slot in document["training"]["outputs"].items()}
    order = altered(program=json.dumps(document).encode())
    async with runner_without_leaks(memory_bytes=1200 << 20) as runner, runner.work(order) as session:
        with pytest.raises(ExecutionFailed, match="out of memory"):
            await session.work(ignore)


def _after(slot: int, first: int) -> int:
    return slot + (slot >= first)


PARENT = """
import pathlib, pickle, trio
from cyxnode.executor.sandbox.runner import open_runner

async def emit(event):
    print("training", flush=True)

async def main():
    async with open_runner(device="cpu", warm=1, sandbox={sandbox!r}) as runner:
        async with runner.work(pickle.loads(pathlib.Path({order!r}).read_bytes())) as session:
            await session.work(emit)

trio.run(main)
"""


@pytest.mark.parametrize(
    ("sandbox", "number"),
    [
        pytest.param("bubblewrap", signal.SIGKILL, marks=needs_bubblewrap),
        pytest.param("bubblewrap", signal.SIGINT, marks=[needs_bubblewrap, pytest.mark.long]),
        pytest.param("none", signal.SIGKILL, marks=pytest.mark.long),
        pytest.param("none", signal.SIGINT, marks=[pytest.mark.long, pytest.mark.soak]),
    ],
)
@pytest.mark.long
async def test_workers_die_with_their_parent(sandbox: Sandbox, number: signal.Signals, tmp_path: Path) -> None:
    order = long_order()  # Like a node, the parent does not load PyTorch.
    blobs = {cid: bytes(bytes_of(blob)) for cid, blob in order.blobs.items()}
    (tmp_path / "order").write_bytes(pickle.dumps(dataclasses.replace(order, blobs=blobs)))
    script = PARENT.format(order=str(tmp_path / "order"), sandbox=sandbox)
    parent = subprocess.Popen(  # noqa: ASYNC220
        [sys.executable, "-c", script], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, start_new_session=True
    )
    assert parent.stdout is not None
    with parent, trio.fail_after(HANG_S):
        line = await trio.to_thread.run_sync(parent.stdout.readline, abandon_on_cancel=True)
        assert line == b"training\n"
        workers = descendants(parent.pid)
        assert running(workers)
        parent.stdout.close()
        parent.send_signal(number)
        await gone([*workers, psutil.Process(parent.pid)])


@needs_bubblewrap
@pytest.mark.long
@pytest.mark.parametrize("number", [None, signal.SIGKILL])
async def test_an_interrupted_start_leaves_no_process(number: signal.Signals | None) -> None:
    """The test closes the pipe or kills the parent at various moments of bubblewrap's start-up."""
    mark = f"BROKEN_OFF_{os.getpid()}"
    command, environment = worker_command("bubblewrap", ["cpu", "0"], {mark: "1"}, gpu=False)
    for milliseconds in [step / 4 for step in range(40)] * 3:
        if number is None:
            async with WorkerPipe.start(command, environment):
                await trio.sleep(milliseconds / 1000)
        else:
            start = f"subprocess.Popen({command!r}, stdin=subprocess.PIPE)"
            script = f"import subprocess, time; kept = {start}; print(); time.sleep(9)"
            with subprocess.Popen([sys.executable, "-uSc", script], stdout=subprocess.PIPE) as parent:  # noqa: ASYNC220
                assert parent.stdout is not None
                await trio.to_thread.run_sync(parent.stdout.readline)
                await trio.sleep(milliseconds / 1000)
                parent.kill()
    await gone([process for process in psutil.process_iter() if mark in command_line(process)])


def command_line(process: psutil.Process) -> str:
    try:
        return " ".join(process.cmdline())
    except psutil.Error:
        return ""


async def test_parent_of_workers_does_not_load_torch() -> None:
    script = "import sys, cyxnode.executor.sandbox.runner; sys.exit('torch' in sys.modules or 'numpy' in sys.modules)"
    assert (await trio.run_process([sys.executable, "-c", script], check=False)).returncode == 0


def inside(code: str) -> str:
    """Run Python code in the sandbox and return its output."""
    command = bubblewrap([sys.executable, "-s", "-B", "-c", code], {"PYTHONPATH": "/app"}, gpu=False)
    return subprocess.run(command, capture_output=True, text=True, timeout=HANG_S, check=True).stdout.strip()


@needs_bubblewrap
def test_an_interpreter_behind_a_link_outside_its_prefix_starts(tmp_path, monkeypatch) -> None:
    for folder in "bin", "venv":
        (tmp_path / folder).mkdir()
    (tmp_path / "bin" / "python3").symlink_to(os.path.realpath(sys.executable))
    (tmp_path / "venv" / "python").symlink_to(tmp_path / "bin" / "python3")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "venv"))
    monkeypatch.setattr(sys, "executable", str(tmp_path / "venv" / "python"))
    assert inside("print(6 * 7)") == "42"


@needs_bubblewrap
def test_the_sandbox_hides_files_and_blocks_writes(tmp_path: os.PathLike[str]) -> None:
    secret = os.path.join(tmp_path, "secret")
    home = os.path.expanduser("~")
    with open(secret, "w") as file:
        file.write("secret")
    code = f"""
import os, sys
for path in ("/etc/passwd", "/etc/shadow", {secret!r}, "{home}/.bashrc", "{home}/.ssh", "{os.getcwd()}/README.md"):
    assert not os.path.exists(path), path
for path in ("/usr/x", "/app/cyxnode/executor/x", sys.prefix + "/x", "/x"):
    try:
        open(path, "w")
    except OSError:
        continue
    sys.exit(path)
visible_parts = "__init__.py common constraints.txt executor extensions gateway install.py protocol"
assert sorted(os.listdir("/app/cyxnode")) == visible_parts.split()
assert os.getuid() == 65534
assert len([name for name in os.listdir("/proc") if name.isdigit()]) <= 2
print(sorted(os.environ))
"""
    assert "SECRET" not in inside(code)


@needs_bubblewrap
def test_the_gpu_sandbox_hides_secrets_and_limits_file_space(monkeypatch: pytest.MonkeyPatch) -> None:
    """A GPU worker is not forked, so it can see the bubblewrap process and has writable folders."""
    monkeypatch.setenv("HF_TOKEN", "secret")
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "3")
    command, environment = worker_command("bubblewrap", [], {}, gpu=True)
    code = """
import os
print(b"HF_TOKEN" in open("/proc/1/environ", "rb").read(), os.environ["CUDA_VISIBLE_DEVICES"])
for folder in ("/tmp", "/dev/shm", "/dev"):
    try:
        with open(folder + "/file", "wb") as file:
            for megabyte in range(300):
                file.write(bytes(1 << 20))
        print(folder)
    except OSError:
        pass
"""
    command = [*command[: command.index("--") + 1], sys.executable, "-c", code]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=HANG_S, check=True)
    assert done.stdout == "False 3\n"


@needs_bubblewrap
def test_the_sandbox_blocks_the_network() -> None:
    import socket

    with socket.create_server(("127.0.0.1", 0)) as server:
        code = f"""
import socket
try:
    socket.create_connection(("127.0.0.1", {server.getsockname()[1]}), 2)
except OSError as error:
    print("refused")
print([name for _, name in socket.if_nameindex()])
"""
        assert inside(code).split("\n") == ["refused", "['lo']"]


async def test_requiring_a_missing_bubblewrap_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(LocalError, match="sandbox"):
        async with open_runner(sandbox="bubblewrap"):
            pass


async def test_the_threads_of_a_large_cpu_do_not_use_up_a_jobs_limits() -> None:
    async with (
        runner_without_leaks(arithmetic=CpuSettings(threads=32), memory_bytes=200_000_000) as runner,
        runner.work(posted()) as session,
    ):
        assert (await session.work(ignore, 2)).units == 2
        worker = max(descendants(), key=psutil.Process.num_threads)
        assert worker.num_threads() >= 32
        assert worker.rlimit(psutil.RLIMIT_NPROC)[0] > 3 * 32
        assert worker.rlimit(psutil.RLIMIT_CPU)[0] == 32 * 24 * 3_600
