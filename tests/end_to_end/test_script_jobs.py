"""Script jobs of a laptop on a desktop's node, on real processes, and the consent of the desktop's owner."""

import json
import random
import re
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from support.harness.patience import HANG_S
from support.processes.commands import cyxnode, environment, in_process, started, until
from support.processes.script_pair import answer, file_names, join, output_of, script_pair
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
GUIDE = Path(__file__).parents[2] / "docs/guides/scripts.md"
SECRET = "hf_kVq0ZyTn4RbW7uXe"
TRAIN = r"""
import os, pathlib, sys
print("arguments", sys.argv[1:], os.environ.get("MODE"), os.environ.get("HF_TOKEN", "")[::-1])
print("\x1b]0;title\x07\x1b[32mgreen\x1b[0m", file=sys.stderr)
for name in ("adapter_config.json", "adapter_model.safetensors", "checkpoint-10/optimizer.pt"):
    pathlib.Path("out", name).parent.mkdir(parents=True, exist_ok=True)
    pathlib.Path("out", name).write_text(name)
sys.exit(int(os.environ.get("CODE", 0)))
"""
WAIT = """
import pathlib, signal, sys
signal.signal(signal.SIGTERM, lambda *_: (pathlib.Path("saved.txt").write_text("at the end"), sys.exit(0)))
pathlib.Path("notes.txt").write_text("so far")
print("waiting")
import time
while True:
    time.sleep(0.1)
"""
CACHE_AND_WAIT = """
import os, pathlib, signal
pathlib.Path(os.environ["XDG_CACHE_HOME"], "download").touch()
pathlib.Path("notes.txt").write_text("so far")
print("the script runs", flush=True)
signal.pause()
"""


@pytest.fixture(scope="module")
def group(tmp_path_factory):
    with script_pair(tmp_path_factory.mktemp("scripts")) as pair:
        yield pair


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "train.py").write_text(TRAIN)
    (tmp_path / "wait.py").write_text(WAIT)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HF_TOKEN", SECRET)
    return tmp_path


def files_with(text, *homes):
    command = ["grep", "--recursive", "--files-with-matches", "--devices=skip", "--no-messages", text, *homes]
    return subprocess.run(command, capture_output=True, check=False).stdout


def test_the_first_command_of_the_guide_gives_output_files_and_a_receipt(group, monkeypatch):
    words = shlex.split(re.search(r"```sh\n(.*)", GUIDE.read_text())[1], comments=True)
    refused = cyxnode(group.laptop, *words[1:4], "-e", "HF_TOKEN")
    assert refused.returncode == 2 and "have not allowed them to read HF_TOKEN" in refused.stderr
    node = re.search(r"--node (\S+),", refused.stderr)[1]
    options = "-e", "MODE=fast", "-e", "HF_TOKEN", "--node", node, "--output", "results"
    ended = cyxnode(group.laptop, *words[1:4], *options, *words[4:])
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout == f"arguments ['--lr', '1e-4'] fast {SECRET[::-1]}\n\x1b[32mgreen\x1b[0m\n"
    (folder,) = Path("results").absolute().glob("*.files")
    assert file_names(folder) == {"out/adapter_config.json", "out/adapter_model.safetensors"}
    for text in ("sending", "not verified", "--checkpoints", f"cyxnode chat --model {folder}/out"):
        assert text in ended.stderr
    until(lambda: not files_with(SECRET, group.laptop, group.desktop, "results"), "the secret is in no file")

    result = answer(group.laptop, "job", "result", folder.stem, "--checkpoints")
    assert (result["exit_code"], result["remote_checkpoints"]) == (0, {})
    assert (folder / "out/checkpoint-10/optimizer.pt").read_text() == "checkpoint-10/optimizer.pt"
    assert in_process(group.laptop, "job", "logs", folder.stem).stdout == ended.stdout
    assert "4 of the script's 4 files" in in_process(group.laptop, "receipt", "verify", result["receipt"]).stdout
    (folder / "out/adapter_config.json").write_text("edited")
    assert "does not have the hash" in in_process(group.laptop, "receipt", "verify", result["receipt"]).stderr
    for command in ("metrics", "accept", "retry"):
        assert in_process(group.laptop, "job", command, folder.stem).returncode == 2
    assert "adapter_config.json is invalid" in in_process(group.laptop, "chat", "--model", folder.stem).stderr


def test_a_failure_has_its_exit_code_and_unchanged_files_are_not_sent_again(group, project):
    def stored_blobs():
        return {
            path.name: path.stat() for path in (group.desktop / "node/data").iterdir() if path.stat().st_size > 10**6
        }

    (project / "data.bin").write_bytes(random.Random(0).randbytes(2 * 10**6))
    result = answer(group.laptop, "submit", "script", "train.py", "-e", "CODE=3", code=3)
    assert (result["outcome"], result["reason"]) == ("failed", "the script exited with code 3")
    assert "out/adapter_config.json" in file_names(result["folder"])
    ((name, status),) = stored_blobs().items()
    (project / "train.py").write_text("print('edited')")
    ended = in_process(group.laptop, "submit", "script", "--", "sh", "-c", "python train.py; wc -c < data.bin")
    assert (ended.returncode, ended.stdout) == (0, "edited\n2000000\n")
    assert {name: new_status.st_ino for name, new_status in stored_blobs().items()} == {name: status.st_ino}


def test_a_detached_script_s_failure_is_shown_before_its_files_are_fetched(group):
    job = answer(group.laptop, "submit", "script", "train.py", "-e", "CODE=3", "--detach")["job_id"]
    followed = cyxnode(group.laptop, "job", "logs", job, "--follow")
    assert (followed.returncode, followed.stderr.splitlines()[-1]) == (3, "failed: the script exited with code 3")
    until(lambda: answer(group.laptop, "job", "status", job)["outcome"], "the worker has closed the contract")
    listed = answer(group.laptop, "job", "list", "--state", "failed", "--limit", "1")
    assert (listed["job_id"], listed["job_state"]) == (job, "ready")
    assert listed["reason"] == "the script exited with code 3"
    assert answer(group.laptop, "job", "result", job, code=3)["exit_code"] == 3


def test_ctrl_c_cancels_the_job_and_keeps_what_the_script_saves(group):
    with started(group.laptop, "submit", "script", "wait.py", "--output", "results") as buyer:
        assert buyer.stdout.readline() == b"waiting\n"
        buyer.send_signal(signal.SIGINT)
        summary = buyer.communicate(timeout=HANG_S)[1].decode()
    assert buyer.returncode == 130 and "status        cancelled" in summary, summary
    assert file_names(*Path("results").glob("*.files")) == {"notes.txt", "saved.txt"}


def test_the_python_program_of_the_guide_runs_a_script_and_a_notebook(group, project):
    cell = {"cell_type": "code", "id": "a", "metadata": {}, "source": "6 * 7", "outputs": [], "execution_count": None}
    notebook = {"cells": [cell], "metadata": {}, "nbformat": 4, "nbformat_minor": 5}
    (project / "notebook.ipynb").write_text(json.dumps(notebook))
    program = re.search(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    program = program.replace('"mia"', repr(answer(group.desktop, "network", "show")["home"]["name"]))
    program += "import sys; assert 'torch' not in sys.modules"
    ended = subprocess.run(
        [sys.executable, "-c", program], env=environment(group.laptop), capture_output=True, text=True, timeout=HANG_S
    )
    assert ended.returncode == 0, ended.stderr
    first_line, _, summary, cell_output, folder = ended.stdout.splitlines()
    assert (first_line, cell_output) == (f"arguments ['--lr', '1e-4'] None {SECRET[::-1]}", "42")
    assert summary.startswith("0 ") and summary.endswith(".files")
    executed_cell = json.loads(Path(folder, "notebook.ipynb").read_text())["cells"][0]
    assert executed_cell["outputs"][0]["data"]["text/plain"] == ["42"]


def test_a_script_runs_from_the_consent_until_its_withdrawal(group, project, tmp_path_factory):
    desktop, tablet = group.desktop, tmp_path_factory.mktemp("consent") / "tablet"
    caches = desktop / "node" / "scripts" / "caches"

    def files_about_homes():
        return {*caches.glob("*"), *(desktop / "node" / "script-consent").iterdir()}

    earlier_files = files_about_homes()
    (project / "wait.py").write_text(CACHE_AND_WAIT)
    tablet.mkdir()
    grantee = join(tablet, group.invite)
    refusal = in_process(tablet, "submit", "script", "wait.py")
    assert refusal.returncode and "cyxnode up --scripts-from tablet" in refusal.stderr, refusal.stderr

    assert "runs scripts from laptop, tablet" in output_of(desktop, "up", "--scripts-from", grantee)
    log = tablet.with_name("buyer.log")
    with started(tablet, "submit", "script", "wait.py", log=log) as buyer:
        assert any(b"the script runs" in line for line in buyer.stdout), log.read_text()
        status = output_of(desktop, "status")
        assert "runs scripts from laptop, tablet (not verified)" in status
        (row,) = (line for line in status.splitlines() if "tablet's script wait.py" in line)
        assert "running, not verified" in row and "%" not in row

        output_of(desktop, "up", "--no-scripts-from", "tablet")
        assert buyer.wait(HANG_S) != 0
    assert "no longer allows" in log.read_text()
    assert [path.read_text() for path in tablet.rglob("notes.txt")] == ["so far"]

    job_id = answer(tablet, "job", "list", "--limit", "1")["job_id"]

    def paid_job():
        jobs = answer(desktop, "status")["jobs"]
        return [job for job in jobs if job["job_id"] == job_id and job["earned_micro_cyx"]]

    (job,) = until(paid_job, "the node has booked its pay")
    assert (job["kind"], job["progress"], job["verification"]["verdict"]) == ("script", None, "not verified")
    earnings = answer(desktop, "status")["earnings"]["lifetime"]
    assert earnings["work_micro_cyx"] == earnings["earned_micro_cyx"] > 0

    assert list(caches.rglob("download"))
    output_of(desktop, "network", "remove", "tablet")
    until(lambda: files_about_homes() == earlier_files, "the tablet's cache and consent are erased")


def test_a_detached_job_gives_its_log_and_files_while_the_chain_is_off(group):
    """This is the last test, since it stops the network."""
    job = answer(group.laptop, "submit", "script", "wait.py", "--detach")["job_id"]
    with started(group.laptop, "job", "logs", job, "--follow") as follower:
        assert follower.stdout.readline() == b"waiting\n"
        for view in (("job", "status", job), ("job", "list", "--limit", "1"), ("queue",)):
            text = in_process(group.laptop, *view).stdout
            assert "running" in text and ("not verified" in text) == ("list" not in view) and "%" not in text, text
        assert answer(group.laptop, "job", "checkpoint", job, "--output", "first")["files"] == 1
        assert Path("first/notes.txt").read_text() == "so far"
        assert "name a new folder" in in_process(group.laptop, "job", "checkpoint", job, "--output", ".").stderr

        group.chain.send_signal(signal.SIGTERM)
        group.chain.wait(HANG_S)
        assert cyxnode(group.laptop, "job", "logs", job).stdout == "waiting\n"
        assert "is cancelled" in cyxnode(group.laptop, "job", "cancel", job).stdout
        assert follower.wait(HANG_S) == 130
        assert follower.stderr.read().splitlines()[-1].startswith(b"cancelled: ")
    assert answer(group.laptop, "job", "checkpoint", job, "--output", "last")["exit_code"] == 0
    assert file_names("last") == {"notes.txt", "saved.txt", ".cyxnode-download"}
    assert Path("last.log").read_text().startswith("waiting")
