"""One program reports what it sees in a shell and as a script job. Each difference is listed with its reason."""

from __future__ import annotations

import json
import os
import shutil
import sys
from pathlib import Path

import pytest
import trio

from cyxnode import ScriptJob
from cyxnode.extensions.scripts.buyer.job import check_script
from cyxnode.extensions.scripts.ports import ScriptLaunch
from cyxnode.extensions.scripts.worker.inputs import read_upload
from cyxnode.protocol.units import JobId
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import git, needs_git, write_files
from support.processes.script_sandbox import FOREVER_MS, HOME, SLOT, Job, ScriptNode, needs_bubblewrap

pytestmark = [needs_bubblewrap, needs_git, pytest.mark.slow]
ARGUMENTS = ["--name", "é b", "", "$HOME", "*"]
PROBE = """
import json, locale, os, shutil, signal, stat, subprocess, sys, tempfile

def output(*command):
    return subprocess.check_output(command, text=True).strip()

seen = {f"${name}": value for name, value in os.environ.items()}
for folder, folders, files in os.walk("."):
    folders[:] = set(folders) - {".git"}
    for path in (os.path.relpath(f"{folder}/{name}") for name in folders + files):
        seen[f"mode of {path}"] = stat.filemode(os.lstat(path).st_mode)
        if os.path.isfile(path):
            seen[f"content of {path}"] = open(path).read()
            seen[f"time of {path}"] = os.stat(path).st_mtime_ns
seen["commit"] = output("git", "rev-parse", "HEAD")
seen["description"] = output("git", "describe", "--dirty")
seen["signal handlers"] = {int(number): str(signal.getsignal(number)) for number in signal.valid_signals()}
seen["blocked signals"] = sorted(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
seen["umask"] = os.umask(0o022)
seen["locale"] = locale.setlocale(locale.LC_ALL, "")
seen["encodings"] = [locale.getencoding(), sys.getfilesystemencoding(), sys.stdout.encoding, sys.stdout.errors]
seen["sys.argv"] = sys.argv
seen["sys.path[0]"] = os.path.relpath(sys.path[0])
seen["folder"] = os.getcwd()
if shutil.which("cc"):
    with tempfile.TemporaryDirectory() as build:
        output("cc", "answer.c", "-o", f"{build}/answer")
        seen["C program"] = output(f"{build}/answer")
print(json.dumps(seen))
"""
FILES = {
    "probe.py": PROBE,
    "answer.c": '#include <stdio.h>\nint main(void) { printf("%d", 6 * 7); }\n',
    "run.sh": "#!/bin/sh\n",
    "my data/naïve 数据.txt": "größer",
    "logs/.keep": "",
}
DIFFERENCES = {
    "The owner's account and paths stay private.": ["folder", "$PWD", "$HOME", "$USER", "$LOGNAME"],
    "A link could lead the node to write outside the job's folder, so it arrives as a copy.": ["mode of latest.sh"],
    "What the script installs must not change the node's packages.": ["$PATH", "$VIRTUAL_ENV"],
    "The proxy is the only way out, and admits only the owner's hosts.": [
        "$http_proxy",
        "$https_proxy",
        "$HTTP_PROXY",
        "$HTTPS_PROXY",
        "$no_proxy",
        "$NO_PROXY",
    ],
    "The tools would ask a host that the proxy refuses.": [
        "$HF_UPDATE_DOWNLOAD_COUNTS",
        "$UV_PYTHON_INSTALL_MIRROR",
        "$PIP_DISABLE_PIP_VERSION_CHECK",
    ],
    "The node's certificates are at another path.": [
        "$SSL_CERT_FILE",
        "$REQUESTS_CA_BUNDLE",
        "$CURL_CA_BUNDLE",
        "$PIP_CERT",
        "$GIT_SSL_CAINFO",
    ],
    "Downloads and compiled kernels outlive the job, in a cache that no other home can read.": [
        "$XDG_CACHE_HOME",
        "$TRITON_CACHE_DIR",
        "$TORCHINDUCTOR_CACHE_DIR",
        "$CUDA_CACHE_PATH",
        "$UV_PYTHON_INSTALL_DIR",
        "$UV_LINK_MODE",
    ],
    "A login must not stay in that cache.": ["$HF_TOKEN_PATH"],
    "Nobody can press a key, so a prompt would wait until the time limit.": ["$PAGER", "$PIP_NO_INPUT"],
    "A killed script must not lose its last output.": ["$PYTHONUNBUFFERED"],
    "A script must know when to resume, and which commit it has run.": ["$CYXNODE_RESTARTS", "$CYXNODE_COMMIT"],
}
OPTIONAL_DIFFERENCES = {"$OMP_NUM_THREADS"}  # It keeps a job with some of the machine's cores from crowding them.


def project(folder: Path) -> Path:
    write_files(folder, FILES)
    for name in FILES:
        (folder / name).chmod(0o755 if name.endswith(".sh") else 0o644)
    (folder / "latest.sh").symlink_to("run.sh")
    (folder / "out" / "empty").mkdir(parents=True)
    for name in ("my data", "logs", "out", "out/empty"):
        (folder / name).chmod(0o755)
    for line in ("init", "add .", "commit -m First", "tag -a v1 -m Release", "commit --allow-empty -m Second"):
        git(folder, *line.split())
    write_files(folder, {"run.sh": "#!/bin/sh\necho edited\n"})
    os.utime(folder / "answer.c", ns=(0, 1_234_567_890_123_456_789))
    return folder


async def seen_in_shell(folder: Path) -> dict[str, object]:
    variables = {"HOME": str(folder.parent), "USER": "ben", "LOGNAME": "ben", "SHELL": "/bin/bash"}
    variables |= {"LANG": "C.UTF-8", "TERM": "xterm", "PATH": os.defpath}
    shell = ["env", "--default-signal", "sh", "-c", 'umask 022; exec "$@"', "sh"]  # The tests may run under nohup.
    command = [*shell, sys.executable, "probe.py", *ARGUMENTS]
    process = await trio.run_process(command, cwd=folder, env=variables, capture_stdout=True)
    return {name: value for name, value in json.loads(process.stdout).items() if name != "$SHLVL"}  # where sh is bash


async def seen_in_job(folder: Path) -> dict[str, object]:
    checked = check_script(ScriptJob(folder / "probe.py", ARGUMENTS), JobTerms(), folder.parent / "home")
    request = checked.request(folder.parent / "identity")
    order = request.order
    node = ScriptNode(folder.parent)
    for blob in request.blobs.values():
        await node.blobs.put(bytes(blob), until_ms=FOREVER_MS)
    manifest = (await read_upload(order, node.blobs)).beside(None)
    launch = ScriptLaunch(job=JobId(bytes(32)), home=HOME, order=order, slots=(SLOT,), time_limit_s=3_600, restarts=0)
    await node.sandbox.unpack(launch.job, manifest, node.blobs)
    return json.loads(await Job(node, launch, manifest).output())


async def test_a_job_differs_from_a_shell_only_where_that_protects_something(tmp_path) -> None:
    folder = project(tmp_path / "project")
    in_shell = await seen_in_shell(folder)
    in_job = await seen_in_job(folder)
    assert in_job["description"].startswith("v1-1-g") and in_job["description"].endswith("-dirty")
    assert in_job.get("C program") == ("42" if shutil.which("cc", path=os.defpath) else None)
    differences = {name for name in in_shell | in_job if in_shell.get(name) != in_job.get(name)}
    assert differences - OPTIONAL_DIFFERENCES == {name for names in DIFFERENCES.values() for name in names}
