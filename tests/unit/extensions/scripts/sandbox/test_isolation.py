"""What a script can see and do. Each script tries it on files and servers that the test has set up."""

from __future__ import annotations

import errno
import json
import os
import shutil
import site
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from cyxnode.extensions.scripts.sandbox import mounts
from cyxnode.extensions.scripts.sandbox.sandbox import missing_tools
from support.processes.script_sandbox import SLOT, ScriptNode, needs_bubblewrap, serving

pytestmark = [needs_bubblewrap, pytest.mark.slow, pytest.mark.ordinary_account]


@pytest.mark.ordinary_account(also_as_root=True)
async def test_a_script_sees_none_of_the_owners_files_variables_or_processes(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("HF_TOKEN", "owners-token")
    key = tmp_path / "node.key"
    key.write_text("key")
    node = ScriptNode(tmp_path)
    other_job = await node.job()
    hidden_paths = [key, other_job.folder, Path(__file__), Path(mounts.__file__), "/etc/shadow", "/sys/class/net"]
    log = await node.output(f"""
        import glob, os
        print([path for path in {list(map(str, hidden_paths))} if os.path.exists(path)])
        print("owners-token" in str(os.environ), len(glob.glob("/proc/[0-9]*")), sorted(os.listdir("/home/job")))
    """)
    assert log == "[]\nFalse 2 ['.environments', '.venv']\n"


@pytest.mark.ordinary_account(also_as_root=True)
async def test_only_its_own_folders_are_writable(tmp_path) -> None:
    folders = ["/", "/usr", "/etc", "/dev", "/run/cyxnode/inside", site.getsitepackages()[0]]
    own_folders = ["/job", "/home/job", "/cache", "/tmp", "/dev/shm"]
    log = await ScriptNode(tmp_path, memory_bytes=2**29).output(f"""
        import os, shutil
        print([folder for folder in {folders + own_folders} if not os.statvfs(folder).f_flag & os.ST_RDONLY])
        print(shutil.disk_usage("/dev/shm").total)
    """)
    assert log == f"{own_folders}\n{2**29}\n"


async def test_a_python_prefix_shows_only_its_libraries(tmp_path, monkeypatch) -> None:
    prefix = tmp_path / "conda"
    for name in ("pip.conf", "bin/activate", "envs/other/token", "etc/token", "lib/libz.so"):
        (prefix / name).parent.mkdir(parents=True, exist_ok=True)
        (prefix / name).write_text("secret")
    monkeypatch.setattr(sys, "prefix", str(prefix))
    assert await ScriptNode(tmp_path).output(f"import os; print(os.listdir({str(prefix)!r}))") == "['lib']\n"


async def test_a_home_below_usr_is_hidden(tmp_path, monkeypatch) -> None:
    assert os.listdir("/usr/include")
    monkeypatch.setenv("CYXNODE_HOME", "/usr/include")
    assert await ScriptNode(tmp_path).output("import os; print(os.listdir('/usr/include'))") == "[]\n"


async def test_the_nodes_certificates_are_trusted_without_a_key_beside_them(tmp_path, monkeypatch) -> None:
    certificate = "-----BEGIN CERTIFICATE-----\nb3duZXI=\n-----END CERTIFICATE-----"
    (tmp_path / "ca.pem").write_text(f"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n{certificate}\n")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    log = await ScriptNode(tmp_path).output("import os; print(open(os.environ['SSL_CERT_FILE']).read())")
    assert certificate in log
    assert "PRIVATE KEY" not in log


async def test_a_cache_is_shared_by_the_jobs_of_one_home_only(tmp_path) -> None:
    node = ScriptNode(tmp_path)
    await node.output("import os; [open(f'{folder}/mark', 'w') for folder in ('/cache', '/tmp', os.environ['HOME'])]")
    script = "import glob; print(glob.glob('/[cjt]*/mark') + glob.glob('/home/job/mark'))"
    assert await node.output(script) == "['/cache/mark']\n"
    assert await node.output(script, home=b"x" * 32) == "[]\n"


@pytest.mark.ordinary_account(also_as_root=True)
async def test_it_starts_processes_and_compiles_but_creates_no_namespace(tmp_path) -> None:
    assert missing_tools() == []
    source = r"""
        #define _GNU_SOURCE
        #include <errno.h>
        #include <sched.h>
        #include <signal.h>
        #include <stdio.h>
        #include <sys/syscall.h>
        #include <unistd.h>
        int main(void) {
            printf("%d ", unshare(CLONE_NEWUSER) < 0 ? errno : 0);
            printf("%d\n", syscall(SYS_clone, CLONE_NEWUSER | SIGCHLD, 0, 0, 0, 0) < 0 ? errno : 0);
        }
    """
    command = ("sh", "-c", "gcc main.c && ./a.out")
    log = await ScriptNode(tmp_path).output("", {"main.c": source}, runs="command", command=command)
    assert log == f"{errno.EPERM} {errno.EPERM}\n"


@pytest.mark.ordinary_account(also_as_root=True)
async def test_it_opens_only_sockets_that_stay_in_the_sandbox(tmp_path) -> None:
    with serving(tmp_path) as (port, requests):
        log = await ScriptNode(tmp_path).output(f"""
            import json, socket
            def error_of(*arguments):
                try:
                    socket.socket(*arguments).close()
                except OSError as error:
                    return error.errno
            print(json.dumps({{
                "unix": error_of(socket.AF_UNIX),
                "vsock": error_of(socket.AF_VSOCK),
                "packet": error_of(socket.AF_PACKET, socket.SOCK_RAW),
                "uevents": error_of(socket.AF_NETLINK, socket.SOCK_RAW, 15),
                "interfaces": [name for _, name in socket.if_nameindex() if name == "lo" or name.startswith("e")],
                "owner's server": socket.socket().connect_ex(("127.0.0.1", {port})),
            }}))
        """)
    refusals = dict.fromkeys(("vsock", "packet", "uevents"), errno.EAFNOSUPPORT)
    assert json.loads(log) == {"unix": None, **refusals, "interfaces": ["lo"], "owner's server": errno.ECONNREFUSED}
    assert requests == []


@pytest.mark.ordinary_account(also_as_root=True)
async def test_it_cannot_kill_or_change_its_supervisor(tmp_path) -> None:
    log = await ScriptNode(tmp_path).output("""
        import os, signal
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGSTOP, signal.SIGKILL):
            os.kill(1, number)
        try:
            open("/proc/1/mem", "r+b")
        except PermissionError:
            print("refused")
    """)
    assert log == "refused\n"


async def test_it_runs_on_its_slots_cores_with_its_gpus(tmp_path, monkeypatch) -> None:
    core = max(os.sched_getaffinity(0))
    monkeypatch.setattr(os, "cpu_count", lambda: 64)
    job = await ScriptNode(tmp_path).job("""
        import os
        print(os.sched_getaffinity(0), os.environ["OMP_NUM_THREADS"], os.environ["CUDA_VISIBLE_DEVICES"])
    """)
    slots = tuple(replace(SLOT, kind="cuda", gpu_id=name, cores=(core,)) for name in ("GPU-a", "GPU-b"))
    assert await job.output(slots=slots) == f"{{{core}}} 1 GPU-a,GPU-b\n"


async def test_without_bubblewrap_no_script_runs(tmp_path, monkeypatch) -> None:
    assert ScriptNode(tmp_path).sandbox.obstacle == ""
    monkeypatch.setenv("PATH", str(tmp_path))
    node = ScriptNode(tmp_path)
    job = await node.job("print('ran')")
    script_exit = await job.run()
    assert "scripts need bubblewrap, which is not installed (fix: " in node.sandbox.obstacle
    assert (script_exit.cause, script_exit.detail, job.log) == ("setup", node.sandbox.obstacle, "")


def test_missing_tools_are_named_with_their_fix(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(shutil, "which", lambda *_, **__: None)
    monkeypatch.setattr("sysconfig.get_path", lambda _: str(tmp_path))
    compiler, header = missing_tools()
    assert "C compiler" in compiler and "install -y build-essential" in compiler
    assert "Python.h" in header and f"python3.{sys.version_info.minor}-dev" in header
