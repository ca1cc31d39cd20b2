"""What a script can do with a lent folder, in the real sandbox."""

import json
import os
import socket
import stat
import subprocess
from contextlib import ExitStack
from dataclasses import replace

import psutil
import pytest
import trio

from cyxnode.extensions.scripts.sandbox import limits
from cyxnode.extensions.scripts.sandbox.lent_view import why_unlendable
from cyxnode.protocol.lent_mounts import LentMount
from support.processes.script_sandbox import ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, pytest.mark.slow]
PRELUDE = """
import json, os, socket, stat, time
def outcome(action):
    try:
        return action()
    except OSError as error:
        return type(error).__name__
def read(path):
    return outcome(lambda: open(path).read())
"""


@pytest.fixture
def data(tmp_path):
    """A folder to lend, with characters that are special in the options of a mount, beside a private one."""
    folder = tmp_path / "my data, v:1"
    (folder / "train").mkdir(parents=True)
    (folder / "train" / "a.txt").write_text("sample")
    (folder / "labels.csv").write_text("labels")
    (tmp_path / "private").mkdir()
    (tmp_path / "private" / "diary").write_text("secret")
    return folder


@pytest.fixture
def node(tmp_path):
    (tmp_path / "cyxnode").mkdir()
    return ScriptNode(tmp_path / "cyxnode", cyxnode_home=tmp_path / "cyxnode")


@pytest.fixture
def bind():
    """Mounts one of the test's own paths on another, until the test ends."""
    with ExitStack() as mounts:

        def bind(source, target):
            if subprocess.run(["mount", "--bind", source, target], capture_output=True, check=False).returncode:
                pytest.skip("this account may not mount")
            mounts.callback(subprocess.run, ["umount", "--lazy", target], check=True)

        yield bind


async def lent_job(node, data, script, path="", files=None):
    job = await node.job(PRELUDE + script, files or {}, lent=(LentMount("set", path),))
    job.launch = replace(job.launch, lent_folders={"set": data})
    return job


async def printed(node, data, expression):
    return json.loads(await (await lent_job(node, data, f"print(json.dumps({expression}))")).output())


@pytest.mark.ordinary_account(also_as_root=True)
async def test_a_script_reads_the_folder_and_cannot_change_it(node, data):
    (data / "latest").symlink_to("train")
    changes = [
        "open('/lent/set/labels.csv', 'a')",
        "open('/lent/set/new', 'w')",
        "os.remove('/lent/set/labels.csv')",
        "os.chmod('/lent/set/labels.csv', 0o777)",
        "os.utime('/lent/set/labels.csv')",
        "os.link('/lent/set/labels.csv', '/job/linked')",
    ]
    outcomes = ", ".join(f"outcome(lambda: {change})" for change in changes)
    found = await printed(node, data, f"[read('/lent/set/latest/a.txt'), os.listdir('/lent'), {outcomes}]")
    assert found == ["sample", ["set"], *["OSError"] * len(changes)]


@pytest.mark.ordinary_account(also_as_root=True)
async def test_the_sandbox_is_as_strict_as_without_a_folder(node, data):
    script = """
print([line for line in open('/proc/self/status') if line.startswith(('Cap', 'Seccomp:', 'NoNewPrivs', 'SigIgn'))])
print(os.getuid(), os.getppid(), sorted(os.listdir('/proc/self/fd')), sorted(set(os.listdir('/')) - {'lent'}))
"""
    assert await (await lent_job(node, data, script)).output() == await node.output(PRELUDE + script)


async def test_at_a_path_of_the_upload_it_hides_what_is_there_and_is_no_part_of_the_result(node, data):
    script = "open('out.txt', 'w').write(read('a/data/labels.csv') + read('a/data/old'))"
    job = await lent_job(node, data, script, "a/data", {"a/data/old": "uploaded"})
    await job.output()
    assert await job.collect(is_final=True) == {"out.txt": b"labelsFileNotFoundError"}


@pytest.mark.ordinary_account(also_as_root=True)
async def test_no_link_socket_or_fifo_leads_out(node, data, tmp_path, monkeypatch):
    (data / "absolute").symlink_to(tmp_path / "private")
    (data / "relative").symlink_to("../private")
    os.mkfifo(data / "fifo")
    monkeypatch.chdir(data)  # The path of a socket must be short.
    with socket.socket(socket.AF_UNIX) as listener, open(os.open("fifo", os.O_RDWR | os.O_NONBLOCK), "rb"):  # noqa: ASYNC230
        listener.bind("socket")
        listener.listen()
        attempts = """[
            read('/lent/set/absolute/diary'), read('/lent/set/relative/diary'), read('/lent/set/../private/diary'),
            outcome(lambda: socket.socket(socket.AF_UNIX).connect('/lent/set/socket')),
            outcome(lambda: os.open('/lent/set/fifo', os.O_WRONLY | os.O_NONBLOCK)),
        ]"""
        assert await printed(node, data, attempts) == [*["FileNotFoundError"] * 3, "ConnectionRefusedError", "OSError"]


async def test_a_device_cannot_be_opened(node, data):
    try:
        os.mknod(data / "null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
    except PermissionError:
        pytest.skip("this account may not create a device file")
    assert await printed(node, data, "read('/lent/set/null')") == "PermissionError"


async def test_a_mount_below_it_is_an_empty_folder_and_the_rest_is_there(node, data, tmp_path, bind):
    (data / "train" / "disk").mkdir()
    (data / "train" / "disk" / "covered").write_text("covered")
    (data / "train" / "link").symlink_to("a.txt")
    (data / "test").mkdir()
    (data / "test" / "b.txt").write_text("other")
    os.mkfifo(data / "fifo")
    bind(tmp_path / "private", data / "train" / "disk")
    expression = """[
        os.listdir('/lent/set/train/disk'), sorted(os.listdir('/lent/set')), read('/lent/set/train/link'),
        read('/lent/set/test/b.txt'), outcome(lambda: open('/lent/set/labels.csv', 'a')),
        outcome(lambda: open('/lent/set/new', 'w')),
    ]"""
    found = await printed(node, data, expression)
    assert found == [[], ["labels.csv", "test", "train"], "sample", "other", "OSError", "OSError"]


async def test_a_mount_among_too_many_entries_is_refused(node, data, tmp_path, bind):
    bind(tmp_path / "private", data / "train")
    for number in range(limits.LENT_ENTRIES_MAX - 2):
        (data / str(number)).touch()
    assert await why_unlendable(data, node.settings.cyxnode_home) == ""
    (data / "one more").touch()
    assert "more than 1000 entries" in await why_unlendable(data, node.settings.cyxnode_home)


async def test_a_later_mount_does_not_appear(node, data, tmp_path, bind):
    bind(data, data)
    await trio.run_process(["mount", "--make-shared", data])  # as systemd makes all mounts
    script = """
print('ready', flush=True)
while not os.path.exists('go'):
    time.sleep(0.01)
print(os.listdir('/lent/set/train'))
"""
    job = await lent_job(node, data, script)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(job.output)
        await job.wait_for("ready")
        bind(tmp_path / "private", data / "train")
        (job.folder / "files" / "go").touch()
    assert job.log.split() == ["ready", "['a.txt']"]


@pytest.mark.parametrize("replaced", ["train", "."])
async def test_a_path_that_has_become_a_link_is_refused(node, data, tmp_path, replaced):
    (tmp_path / "private" / "train").mkdir()
    (data / replaced).rename(tmp_path / "moved")
    (data / replaced).symlink_to(tmp_path / "private")
    job = await lent_job(node, data / "train", "print('started')")
    script_exit = await job.run()
    assert script_exit.cause == "setup" and "set has been replaced by a symbolic link" in script_exit.detail
    assert str(tmp_path) not in script_exit.detail and not job.log


async def test_a_folder_that_is_gone_or_holds_keys_ends_the_job(node, data, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(data / "train"))
    for folder, problem in {
        tmp_path / "gone": "cannot be opened (No such file or directory)",
        data: "holds the owner's home folder",
        node.settings.cyxnode_home: "holds cyxnode's keys",
        node.folder: "lies in a cyxnode home",
    }.items():
        script_exit = await (await lent_job(node, folder, "")).run()
        assert script_exit.cause == "setup" and problem in script_exit.detail
        assert await why_unlendable(folder, node.settings.cyxnode_home) == problem


@pytest.mark.parametrize("path", ["way", "way/data", "main.py"])
async def test_a_link_or_a_file_at_the_mount_point_is_not_followed(node, data, tmp_path, path):
    job = await lent_job(node, data, "", path)
    (job.folder / "files" / "way").symlink_to(tmp_path / "private")  # as an earlier start can leave it
    script_exit = await job.run()
    assert script_exit.cause == "setup" and "a file or a link is in the way" in script_exit.detail
    assert os.listdir(tmp_path / "private") == ["diary"]


@pytest.mark.ordinary_account(also_as_root=True)
async def test_a_stop_reaches_the_script_and_no_process_is_left(node, data):
    script = """
import signal, subprocess, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(3))
subprocess.Popen(['sleep', '600'])
print('ready', flush=True)
time.sleep(600)
"""
    job = await lent_job(node, data, script)
    processes = []

    async def stop():
        await job.wait_for("ready")
        processes.extend(psutil.Process().children(recursive=True))

    script_exit = await job.run(stop)
    assert (script_exit.cause, script_exit.code) == ("stopped", 3)
    assert len(processes) >= 5 and not [process for process in processes if process.is_running()]
