"""How a script runs and ends. The limits are small and every script is bounded, so none can harm the machine."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from cyxnode.extensions.scripts.sandbox import limits, scope
from cyxnode.extensions.scripts.sandbox.storage import Storage
from cyxnode.protocol.limits import scripts as script_limits
from cyxnode.protocol.scripts import ScriptExit
from support.processes.commands import until
from support.processes.script_sandbox import HOME, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow, pytest.mark.ordinary_account]
MB = 10**6
# Python runs the handler of a signal that arrives just before a sleep only after it, so the sleeps are short.
WAIT = "\nimport time; print('ready')\nwhile True: time.sleep(0.1)"


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch) -> None:
    monkeypatch.setattr(limits, "USAGE_POLL_S", 0.1)
    monkeypatch.setattr(limits, "DISK_POLL_S", 0.1)
    monkeypatch.setattr(limits, "DISK_POLL_SHARE", 0.2)


def processes_with(word: str) -> list[psutil.Process]:
    return [process for process in psutil.process_iter(["cmdline"]) if word in (process.info["cmdline"] or ())]


def is_bubblewrap(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return process.name() == "bwrap"
    return False


def watch_measurements(monkeypatch) -> Callable[[], Awaitable[None]]:
    """Return a function that waits until the node has measured the folders afresh, and has acted on that."""
    measurements = []
    measure = Storage.measure

    async def counting_measure(storage):
        measurements.append(sizes := await measure(storage))
        return sizes

    async def wait_for_measurements() -> None:
        measurements.clear()
        while len(measurements) < 3:  # noqa: ASYNC110
            await trio.sleep(0.01)

    monkeypatch.setattr(Storage, "measure", counting_measure)
    return wait_for_measurements


async def test_output_is_in_order_on_a_terminal_and_input_is_empty(tmp_path) -> None:
    script = r"""
        import os, sys
        print(sys.argv[1:], os.environ["RATE"], os.environ["TOKEN"], os.environ["CYXNODE_RESTARTS"])
        print("\rbar", end="", file=sys.stderr)
        print("", sys.stdout.isatty(), repr(sys.stdin.read()))
        sys.exit(3)
    """
    node = ScriptNode(tmp_path)
    job = await node.job(script, command=("main.py", "a b", "$HOME"), variables=(("RATE", "1e-4"),))
    node.sandbox.keep_secrets(job.id, {"TOKEN": "buyers"})
    assert await job.run(restarts=2) == ScriptExit(cause="exited", code=3)
    assert job.log == "['a b', '$HOME'] 1e-4 buyers 2\n\rbar True ''\n"
    assert (job.folder / "secrets.json").stat().st_mode & 0o077 == 0


async def test_a_fatal_signal_is_reported_as_by_a_shell_and_no_process_is_left(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job(f"""
        import os, subprocess, sys
        daemon = [sys.executable, "-c", "import time; time.sleep(3_600)", {str(tmp_path)!r}]
        subprocess.Popen(daemon, start_new_session=True)
        os.abort()
    """)
    assert await job.run() == ScriptExit(cause="exited", code=134)
    assert processes_with(str(tmp_path)) == []


async def test_a_command_that_cannot_start_is_a_failed_setup(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    assert await node.output("", {"run.sh": "#!/bin/sh\necho $1\n"}, runs="command", command=("./run.sh", "a")) == "a\n"
    script_exit = await (await node.job(runs="command", command=("no-such-tool",))).run()
    assert script_exit.cause == "setup"
    assert "'no-such-tool' cannot be started" in script_exit.detail


async def test_a_script_that_ignores_sigterm_is_killed_after_the_grace_period(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(script_limits, "STOP_GRACE_S", 0.1)
    job = await ScriptNode(tmp_path).job("import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN)" + WAIT)
    script_exit = await job.run(lambda: job.wait_for("ready"))
    assert (script_exit.cause, script_exit.code) == ("stopped", 137)


async def test_cancelling_kills_the_script_at_any_moment_of_its_start(tmp_path) -> None:
    job = await ScriptNode(tmp_path).job(WAIT)
    for delay_s in (0, 0.005, 0.01, 0.015, 0.02, 0.03, 0.05, 0.2):
        with trio.move_on_after(delay_s) as cancel_scope:
            await job.run()
        assert cancel_scope.cancelled_caught
    while processes_with(str(job.folder / "files")):  # noqa: ASYNC110
        await trio.sleep(0.01)


async def test_the_time_limit_does_not_run_while_it_is_suspended(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    job = await node.job(WAIT)
    exits = []

    async def run() -> None:
        exits.append(await job.run(time_limit_s=0.2))

    node.sandbox.suspend(job.id, True)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await trio.sleep(0.6)
        while not any(process.status() == psutil.STATUS_STOPPED for process in psutil.Process().children(True)):
            assert not exits
            await trio.sleep(0.01)
        assert not exits
        node.sandbox.suspend(job.id, False)
    assert (exits[0].cause, exits[0].code) == ("timeout", 143)
    assert "--script-time-limit" in exits[0].detail


def test_a_script_dies_with_its_node_even_while_suspended(tmp_path) -> None:
    program = f"""if True:
        import pathlib, trio
        from support.processes.script_sandbox import ScriptNode
        async def main():
            node = ScriptNode(pathlib.Path({str(tmp_path)!r}))
            job = await node.job({WAIT!r})
            async with trio.open_nursery() as nursery:
                nursery.start_soon(job.run)
                await job.wait_for("ready")
                node.sandbox.suspend(job.id, True)
                print(flush=True)
        trio.run(main)
    """
    with subprocess.Popen(
        [sys.executable, "-c", program], stdout=subprocess.PIPE, cwd=Path(__file__).parents[4]
    ) as node:
        node.stdout.readline()
        sandbox = next(each for each in psutil.Process(node.pid).children() if is_bubblewrap(each))  # not its `du`
        family = [sandbox, *sandbox.children(recursive=True)]
        node.kill()
    assert len(family) == 3
    for process in family:
        with suppress(psutil.NoSuchProcess):
            until(lambda process=process: process.status() == psutil.STATUS_ZOMBIE, "the end of the sandbox")


@pytest.mark.parametrize(
    "script",
    [
        "import os\nfor _ in range(6):\n    try: os.fork()\n    except OSError: pass",
        "import threading as t, time\nfor _ in range(30): t.Thread(target=time.sleep, args=(3_600,)).start()",
    ],
    ids=["processes", "threads"],
)
@pytest.mark.ordinary_account(also_as_root=True)
async def test_a_fork_bomb_ends_the_job(tmp_path, monkeypatch, script) -> None:
    monkeypatch.setattr(limits, "TASKS_MIN", 20)
    monkeypatch.setattr(limits, "TASKS_PER_CORE", 0)
    job = await ScriptNode(tmp_path).job(script + WAIT, command=("main.py", str(tmp_path)))
    script_exit = await job.run()
    assert script_exit.cause == "processes"
    assert "more than 20 processes and threads" in script_exit.detail
    assert processes_with(str(tmp_path)) == []


async def test_a_script_has_a_hard_limit_on_processes_too(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(limits, "TASKS_MIN", 10)
    monkeypatch.setattr(limits, "TASKS_PER_CORE", 0)
    log = await ScriptNode(tmp_path).output("import resource; print(resource.getrlimit(resource.RLIMIT_NPROC))")
    assert log == "(20, 20)\n"


@pytest.mark.parametrize(
    "script",
    [
        "data = b'x' * 80_000_000",
        "data = b'x' * 30_000_000; open('/dev/shm/data', 'wb').write(data)",
        "import os; file = os.memfd_create('data'); [os.write(file, bytes(1_000_000)) for _ in range(80)]",
    ],
    ids=["heap", "tmpfs", "memfd"],
)
async def test_too_much_ram_ends_the_job(tmp_path, script) -> None:
    script_exit = await (await ScriptNode(tmp_path, memory_bytes=60 * MB).job(script + WAIT)).run()
    assert script_exit.cause == "memory"
    assert "60.0 MB of RAM" in script_exit.detail


async def test_memory_that_forked_loaders_share_counts_once(tmp_path) -> None:
    script = "import os, time; data = b'x' * 40_000_000; os.fork(); os.fork(); time.sleep(0.5)"
    assert await ScriptNode(tmp_path, memory_bytes=100 * MB).output(script) == ""


@pytest.mark.parametrize(
    "opening",
    [
        "file = open('large', 'wb')",
        "file = open('/cache/large', 'wb')",
        "file = open('/tmp/large', 'wb'); os.unlink('/tmp/large')",
        "os.mkdir('locked'); file = open('locked/large', 'wb'); os.chmod('locked', 0)",
    ],
    ids=["folder", "cache", "deleted", "locked"],
)
async def test_the_owners_disk_limit_ends_the_job_and_not_the_next(tmp_path, opening) -> None:
    node = ScriptNode(tmp_path, disk_bytes=5 * MB)
    job = await node.job(f"import os; open('small', 'w').close(); {opening}; file.write(os.urandom(6_000_000)){WAIT}")
    script_exit = await job.run()
    assert script_exit.cause == "disk"
    assert "5.0 MB" in script_exit.detail and "--max-disk" in script_exit.detail
    assert "small" in await job.collect()
    node.sandbox.discard(lambda _: True)
    assert await node.output("import time; time.sleep(0.2)") == ""


MAP_AND_DELETE = """
import ctypes, os, time
file = os.open('/tmp/large', os.O_RDWR | os.O_CREAT); os.unlink('/tmp/large'); os.ftruncate(file, 60_000_000)
mmap = ctypes.CDLL(None).mmap; mmap.restype = ctypes.c_void_p
address = mmap(None, ctypes.c_size_t(60_000_000), 3, 1, file, ctypes.c_long(0)); os.close(file)
"""


async def test_a_deleted_file_that_is_only_mapped_counts_as_far_as_it_is_written(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=20 * MB)
    job = await node.job(f"{MAP_AND_DELETE}ctypes.memset(address, 1, 60_000_000){WAIT}")
    assert (await job.run()).cause == "disk"
    node.sandbox.discard(lambda _: True)
    assert await node.output(f"{MAP_AND_DELETE}ctypes.memset(address, 1, 1000); time.sleep(0.5)") == ""


async def test_an_idle_cache_makes_room_for_a_job(tmp_path) -> None:
    node = ScriptNode(tmp_path, disk_bytes=20 * MB)
    await node.output("import os; open('/cache/model', 'wb').write(os.urandom(11_000_000))")
    job = await node.job("import os; open('model', 'wb').write(os.urandom(11_000_000))" + WAIT, home=b"x" * 32)

    async def wait_for_eviction() -> None:
        while (node.folder / "caches" / HOME.hex()).exists():  # noqa: ASYNC110
            await trio.sleep(0.01)

    assert (await job.run(wait_for_eviction)).cause == "stopped"


@pytest.mark.parametrize("is_below_floor", [False, True])
async def test_a_full_disk_ends_the_job_and_costs_a_file_only_below_the_floor(
    tmp_path, monkeypatch, is_below_floor
) -> None:
    node = ScriptNode(tmp_path)
    job = await node.job("open('small', 'w').close(); open('large', 'wb').write(bytes(12_000_000))" + WAIT)
    large = job.folder / "files" / "large"
    monkeypatch.setattr(Storage, "free_bytes", lambda _: 11 * MB - (large.stat().st_size if large.exists() else 0))
    script_exit = await job.run()
    assert script_exit.cause == "disk"
    assert "the node's disk has less than 1.07 GB free" in script_exit.detail
    disk = shutil.disk_usage(tmp_path)._replace(free=limits.DISK_FLOOR_BYTES + (-MB if is_below_floor else MB))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    assert set(await job.collect(is_final=True)) == ({"small"} if is_below_floor else {"large", "small"})
    assert ("'large' (deleted, because the script has filled the node's disk)" in job.log) == is_below_floor


def test_the_reserve_of_the_disk_is_not_offered(tmp_path, monkeypatch) -> None:
    assert Storage(tmp_path).free_bytes() > 0
    disk = os.statvfs(tmp_path)
    monkeypatch.setattr(script_limits, "DISK_RESERVE_BYTES", disk.f_blocks * disk.f_frsize)
    assert Storage(tmp_path).free_bytes() < 0


async def test_long_output_is_thinned_and_the_script_goes_on(tmp_path, monkeypatch) -> None:
    for name, size in {"LOG_VERBATIM_BYTES": 10_000, "LOG_MAX_BYTES": 2 * MB, "LOG_END_BYTES": 10_000}.items():
        monkeypatch.setattr(script_limits, name, size)
    log = await ScriptNode(tmp_path).output("for number in range(10_000): print('x' * 994, number)")
    assert log.startswith("x" * 994 + " 0\n") and log.endswith("x 9999\n") and len(log) <= 4 * MB
    assert "cyxnode: The middle of the output is left out" in log


async def test_a_systemd_scope_gets_the_limits(tmp_path, monkeypatch) -> None:
    """A stand-in for systemd-run records its arguments."""
    recorder = f'echo "$@" > {tmp_path}/arguments; while [ "$1" != -- ]; do shift; done; shift; exec "$@"'
    monkeypatch.setattr(scope, "_working_command", lambda: ("sh", "-c", recorder, "systemd-run"))
    monkeypatch.setattr(limits, "TASKS_PER_CORE", 0)
    assert await ScriptNode(tmp_path, memory_bytes=500 * MB).output("print('ran')") == "ran\n"
    expected = ["--property=MemoryMax=500000000", "--property=MemorySwapMax=0", "--property=TasksMax=2048"]
    assert (tmp_path / "arguments").read_text().split()[:4] == [*expected, "--property=KillSignal=SIGURG"]


@pytest.mark.parametrize("further_bytes", [0, 11 * MB])
async def test_a_disk_that_others_have_filled_ends_only_a_growing_script_and_costs_no_file(
    tmp_path, monkeypatch, further_bytes
) -> None:
    job = await ScriptNode(tmp_path).job(f"""
        import os, time
        open("model", "wb").write(bytes(12_000_000))
        print("saved")
        while not os.path.exists("/tmp/full"):
            time.sleep(0.01)
        open("more", "wb").write(bytes({further_bytes}))
        time.sleep(3_600)
    """)
    wait_for_measurements = watch_measurements(monkeypatch)

    async def fill_disk() -> None:
        await job.wait_for("saved")
        await wait_for_measurements()
        monkeypatch.setattr(Storage, "free_bytes", lambda _: -100 * MB)
        await wait_for_measurements()
        (job.folder / "tmp" / "full").touch()
        await (trio.sleep_forever if further_bytes else wait_for_measurements)()

    job.node.settings = replace(job.node.settings, disk_bytes=10**12)
    assert (await job.run(fill_disk)).cause == ("disk" if further_bytes else "stopped")
    assert len((await job.collect(is_final=True))["model"]) == 12 * MB


async def test_a_sleeping_script_survives_a_disk_that_is_full_from_its_start(tmp_path, monkeypatch) -> None:
    """Its upload is no growth, and neither is what another script of its home adds to their cache."""
    job = await ScriptNode(tmp_path).job(WAIT, {"data": bytes(12 * MB)})
    monkeypatch.setattr(Storage, "free_bytes", lambda _: -1)
    wait_for_measurements = watch_measurements(monkeypatch)

    async def fill_cache() -> None:
        await job.wait_for("ready")
        await wait_for_measurements()
        (job.node.folder / "caches" / HOME.hex() / "model").write_bytes(bytes(12 * MB))
        await wait_for_measurements()

    assert (await job.run(fill_cache)).cause == "stopped"


async def test_an_exit_for_disk_space_is_reported_before_anything_is_deleted(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(Storage, "wait_for_empty_trash", lambda _: pytest.fail("the exit has waited for a deletion"))
    job = await ScriptNode(tmp_path, disk_bytes=MB).job("open('/cache/large', 'wb').write(bytes(2_000_000))" + WAIT)
    assert (await job.run()).cause == "disk"


async def test_memory_counts_after_the_main_thread_has_exited(tmp_path) -> None:
    job = await ScriptNode(tmp_path, memory_bytes=60 * MB).job("""
        import ctypes, os, threading, time
        def hold():
            while "zombie" not in open(f"/proc/{os.getpid()}/status").read():
                time.sleep(0.01)
            data = b"x" * 100_000_000
            time.sleep(20)
            os._exit(0)
        threading.Thread(target=hold).start()
        ctypes.CDLL(None).syscall(60, 0)
    """)
    assert (await job.run()).cause == "memory"


@pytest.mark.parametrize(
    ("first_line", "text"), [("#!/bin/sh\r", "Windows line ends"), ("#!/opt/no/python -u", "'/opt/no/python'")]
)
async def test_a_bad_interpreter_line_is_named(tmp_path, first_line, text) -> None:
    job = await ScriptNode(tmp_path).job(files={"run.sh": f"{first_line}\n"}, runs="command", command=("./run.sh",))
    script_exit = await job.run()
    assert script_exit.cause == "setup" and text in script_exit.detail


@pytest.mark.ordinary_account(also_as_root=True)
async def test_the_terminals_size_is_found_in_every_usual_way(tmp_path) -> None:
    script = """
        import os, sys
        print(os.popen("stty size").read().split(), tuple(os.get_terminal_size(0)), sys.stdin.isatty())
        os.system("tput cols; timeout 1h stty size < /dev/tty; echo written > /dev/tty")
    """
    assert await ScriptNode(tmp_path).output(script) == "['40', '100'] (100, 40) False\n100\n40 100\nwritten\n"


@pytest.mark.parametrize(
    "line",
    [
        "cat; cat; read a; cat /dev/tty; read a < /dev/tty; timeout 1h cat /dev/tty",
        "stty sane; cat /dev/tty; read -s -n 1 a < /dev/tty; read -n 1 a < /dev/tty",
        "python -c 'import getpass; getpass.getpass()'; python -c 'import click; click.getchar()'",
    ],
)
async def test_no_read_waits_for_a_key(tmp_path, line) -> None:
    command = ("bash", "-c", f"exec 3> /dev/tty && {{ {line}; echo ended; }}")
    assert (await ScriptNode(tmp_path).output(runs="command", command=command)).endswith("ended\n")


async def test_the_terminal_controls_no_process_of_the_script(tmp_path) -> None:
    script = """
        import os
        for _ in range(2):
            os.open("/dev/tty", os.O_RDWR)
            print(open("/proc/self/stat").read().split()[6])
            if os.fork():
                os.wait()
                break
            os.setsid()
    """
    assert await ScriptNode(tmp_path).output(script) == "0\n0\n"
