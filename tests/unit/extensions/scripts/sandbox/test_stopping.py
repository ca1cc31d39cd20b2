"""A stop lets the trainer save, behind real wrappers and with real DataLoader workers."""

from __future__ import annotations

import json
import os
import resource
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from textwrap import dedent

import psutil
import pytest
import trio

from cyxnode.executor.sandbox.sandbox import bubblewrap, choose_sandbox
from cyxnode.extensions.scripts.sandbox.inside.signals import SCOPE_STOP_SIGNAL
from cyxnode.protocol.limits import scripts as script_limits
from support.processes.script_sandbox import Job, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]

# While it saves, it prints, and needs its workers. Other ranks fail at once, as `sys.exit(143)` makes them.
TRAINER = """
    import itertools, os, signal, sys, time
    signals = []
    signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
    batches = itertools.count()
    if "--loader" in sys.argv:
        from torch.utils.data import DataLoader
        batches = iter(DataLoader(range(10**6), num_workers=1))
    next(batches)
    rank = os.environ.get("RANK", "0")
    os.write(1, f"ready {rank}\\n".encode())
    while not signals:
        time.sleep(0.02)
    if rank != "0":
        sys.exit(143)
    for _ in range(60 if "RANK" in os.environ else 10):
        time.sleep(0.04)
        next(batches)
        print("saving", file=sys.stderr)
    open("last.pt", "w").write(f"{len(signals)} signal")
    print("saved")
"""
RELAY = """
import subprocess
for line in subprocess.Popen(["python", "main.py"], stdout=subprocess.PIPE, text=True).stdout:
    print(line, end="")
"""
SPAWN = """
import runpy, sys, torch.multiprocessing
def train(_):
    runpy.run_path("main.py")
if __name__ == "__main__":
    torch.multiprocessing.spawn(train)
"""
MAKEFILE = "last.pt:\n\tcd . && python main.py\n\ttouch next\n"
FILES = {"Makefile": MAKEFILE, "relay.py": RELAY, "spawn.py": SPAWN}
TORCHRUN = "torchrun --nproc-per-node 2 --master-addr 127.0.0.1 main.py --loader"
ACCELERATE = "accelerate launch --multi_gpu --num_processes 2 main.py --loader"  # It calls torchrun as a function.


@pytest.fixture(autouse=True)
def endless_grace(monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "STOP_GRACE_S", 3_600)


async def shell_job(tmp_path, line: str, script: str = TRAINER) -> Job:
    return await ScriptNode(tmp_path).job(script, FILES, runs="command", command=("bash", "-c", line))


def saved_files(job: Job) -> dict[str, str]:
    return {name: path.read_text() for name in ("last.pt", "next") if (path := job.folder / "files" / name).exists()}


def sandbox_processes(job: Job) -> list[psutil.Process]:
    """Return bubblewrap, the supervisor and the script's processes, with parents before their children."""
    (top,) = (child for child in psutil.Process().children() if str(job.folder / "files") in command_of(child))
    return [top, *top.children(recursive=True)]


def command_of(process: psutil.Process) -> list[str]:
    with suppress(psutil.Error):
        return process.cmdline()
    return []


@pytest.mark.parametrize(
    "line",
    [
        "exec python main.py",
        "python main.py --loader; touch next",
        "for run in 1 2; do sh -c 'python main.py; touch next'; done",
        "python main.py 2>&1 | tee log; touch next",
        "python main.py 2>&1 | while read line; do echo $line; done",
        "exec > >(tee log) 2>&1; python main.py; touch next",
        "trap 'exit 1' TERM; python main.py; touch next",
        "trap 'kill $!; exit' TERM; python main.py & wait",
        "trap 'trap - TERM; kill 0' TERM EXIT; python main.py & wait",
        "exec make",
        "exec timeout 1h python main.py",
        "exec python relay.py",
        "exec python spawn.py",
        "exec uv run --no-project --offline python main.py",
        "exec uv run --no-project --offline make",
        "exec accelerate launch --cpu --num_processes 1 main.py --loader",
        f"{TORCHRUN} 2>&1 | tee log; touch next",
        f"exec {ACCELERATE}",
    ],
)
async def test_the_trainer_gets_one_signal_and_saves(tmp_path, line) -> None:
    job = await shell_job(tmp_path, line)

    async def wait_for_trainers() -> None:
        await job.wait_for("ready 0")
        await job.wait_for("ready 1" if TORCHRUN in line or ACCELERATE in line else "")

    script_exit = await job.run(wait_for_trainers)
    assert (script_exit.cause, saved_files(job)) == ("stopped", {"last.pt": "1 signal"}), job.log
    assert "saved\n" in job.log
    assert script_exit.code != script_limits.KILLED_CODE


@pytest.mark.parametrize(("line", "is_named"), [("nohup sleep 999 > log 2>&1 &", True), ("sleep 0 & wait", False)])
async def test_a_background_command_that_ends_with_the_script_is_named(tmp_path, line, is_named) -> None:
    job = await shell_job(tmp_path, line)
    assert (await job.run()).code == 0
    assert ("to let them finish, end it with `wait`" in job.log) == is_named


async def test_a_trap_runs_after_the_trainer_has_saved(tmp_path) -> None:
    job = await shell_job(tmp_path, "trap 'cp last.pt next' EXIT; python main.py")
    await job.run(lambda: job.wait_for("ready"))
    assert saved_files(job) == {"last.pt": "1 signal", "next": "1 signal"}


async def test_a_trap_can_ask_for_the_checkpoint_with_another_signal(tmp_path) -> None:
    job = await shell_job(
        tmp_path, "trap 'kill -USR1 $!; wait' TERM; python main.py & wait", TRAINER.replace("SIGTERM", "SIGUSR1")
    )
    await job.run(lambda: job.wait_for("ready"))
    assert saved_files(job) == {"last.pt": "1 signal"}


@pytest.mark.parametrize("line", ["exec python main.py --loader", "yes | python main.py | tee log; touch next", "make"])
async def test_a_trainer_without_a_handler_ends_without_the_grace_period(tmp_path, line) -> None:
    job = await shell_job(tmp_path, line, TRAINER.replace("SIGTERM", "SIGUSR1"))
    script_exit = await job.run(lambda: job.wait_for("ready"))
    assert (script_exit.code, saved_files(job)) == (143, {})
    assert "Traceback" not in job.log


@pytest.mark.parametrize("cause", ["timeout", "stopped"])
async def test_it_saves_at_the_time_limit_and_out_of_a_suspension(tmp_path, mock_clock, cause) -> None:
    mock_clock.rate = 1
    job = await shell_job(tmp_path, "python main.py | tee log; touch next")

    async def disturb() -> None:
        await job.wait_for("ready")
        if cause == "timeout":
            mock_clock.jump(job.launch.time_limit_s)
            await trio.sleep_forever()
        job.node.sandbox.suspend(job.id, True)
        while sandbox_processes(job)[-1].status() != psutil.STATUS_STOPPED:  # noqa: ASYNC110
            await trio.sleep(0.01)

    assert (await job.run(disturb)).cause == cause
    assert saved_files(job) == {"last.pt": "1 signal"}


@pytest.mark.parametrize("does_node_stop", [False, True])
@pytest.mark.parametrize("order", [list, reversed])
@pytest.mark.parametrize("number", [signal.SIGTERM, SCOPE_STOP_SIGNAL], ids=["sigterm", "scope"])
async def test_the_machines_signals_interrupt_it_and_let_it_save(tmp_path, number, order, does_node_stop) -> None:
    job = await shell_job(tmp_path, "python main.py; touch next")

    async def shut_down() -> None:
        await job.wait_for("ready")
        for process in order(sandbox_processes(job)):
            with suppress(psutil.NoSuchProcess):
                process.send_signal(number)
                process.send_signal(signal.SIGCONT)
        if not does_node_stop:
            await trio.sleep_forever()
        await job.wait_for("saving")

    assert (await job.run(shut_down)).cause in ("interrupted", "stopped")[: 1 + does_node_stop]
    assert saved_files(job) == {"last.pt": "1 signal"}


async def test_a_notebooks_kernel_has_time_to_save(tmp_path) -> None:
    source = dedent(TRAINER).replace("0.04", "0.2")
    cell = {"cell_type": "code", "id": "a", "metadata": {}, "source": source, "outputs": [], "execution_count": None}
    notebook = json.dumps({"cells": [cell], "metadata": {}, "nbformat": 4, "nbformat_minor": 5})
    job = await ScriptNode(tmp_path).job(files={"a.ipynb": notebook}, runs="notebook", command=("a.ipynb",))
    await job.run(lambda: job.wait_for("ready"))
    assert saved_files(job) == {"last.pt": "1 signal"}
    assert "saved\n" in job.log


async def test_a_script_cannot_pose_as_the_machine(tmp_path) -> None:
    script = f"import os, time; os.kill(1, {signal.SIGTERM}); os.kill(1, {SCOPE_STOP_SIGNAL}); time.sleep(0.2)"
    assert await ScriptNode(tmp_path).output(script) == ""


async def test_the_last_lines_pass_through_a_tee_that_outlives_the_script(tmp_path) -> None:
    job = await shell_job(tmp_path, "exec > >(sleep 0.1; tee log); echo last")
    assert await job.output() == "last\n"


async def test_a_script_starts_as_from_a_shell_whatever_the_node_has_inherited(tmp_path, request) -> None:
    probe = """
import json, os, re, resource
os.setpgrp()
status = dict(re.findall(r"(Umask|SigBlk|SigIgn):\\s+(\\w+)", os.popen("exec cat /proc/self/status").read()))
print(json.dumps([status, os.getpgrp() == os.getpid(), os.popen("ls /proc/self/fd").read()]))
"""
    shell = ["env", "--default-signal", sys.executable, "-c", probe]
    outside = await trio.run_process(shell, capture_stdout=True, stdin=subprocess.DEVNULL, process_group=0, umask=0o022)
    open_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, open_files))
    request.addfinalizer(lambda umask=os.umask(0o077): os.umask(umask))  # noqa: B008
    request.addfinalizer(lambda old=signal.signal(signal.SIGHUP, signal.SIG_IGN): signal.signal(signal.SIGHUP, old))  # noqa: B008
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, open_files[1]))
    log = await ScriptNode(tmp_path).output(f"{probe}print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])")
    assert list(map(json.loads, log.splitlines())) == [json.loads(outside.stdout), min(65_536, open_files[1])]


@pytest.mark.ordinary_account(also_as_root=True)
async def test_the_usual_system_files_are_there(tmp_path) -> None:
    line = (
        "set -e; touch /var/tmp/a; ls /tmp; cat /etc/hostname; grep -c ' /job ' /etc/mtab; id -u root; python main.py"
    )
    job = await shell_job(tmp_path, line, "import pathlib; usr = pathlib.Path('/usr'); usr.owner(), usr.group()")
    assert (await job.output()).split()[-4:] == ["a", "job", "1", "0"]


async def test_scripts_and_workers_start_without_the_size_option_and_shared_memory_stays_limited(
    tmp_path, monkeypatch
) -> None:
    """The wrapper behaves like bubblewrap 0.6.1, which has all the other options."""
    (tmp_path / "bwrap").write_text(f"""#!/bin/sh
        [ "$1" = --help ] && {shutil.which("bwrap")} --help | grep -v -e --size && exit
        for word; do [ "$word" = --size ] && echo "bwrap: Unknown option --size" >&2 && exit 1; done
        exec {shutil.which("bwrap")} "$@"
    """)
    (tmp_path / "bwrap").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert choose_sandbox("bubblewrap") == "bubblewrap"
    await trio.run_process(bubblewrap(["/bin/true"], {}, gpu=True))
    node = ScriptNode(tmp_path, memory_bytes=60_000_000)
    assert node.sandbox.obstacle == ""
    job = await node.job(runs="command", command=("sh", "-c", "head -c 80M /dev/zero > /dev/shm/a && sleep 3600"))
    assert (await job.run()).cause == "memory"
