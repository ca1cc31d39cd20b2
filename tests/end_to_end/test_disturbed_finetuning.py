"""A detached fine-tuning on real processes outlasts two kills, a full disk and the founder's absence.

The worker's home is a tmpfs in a mount namespace, which is shrunk to fill it. The faults overlap, so that the job
cannot end before the test has seen each of them, however fast the machine is.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from cyxnode.protocol.evidence.verification import VERIFIED
from support.harness.patience import HANG_S
from support.harness.spare_ports import spare_port
from support.hubs.hub_server import serving, use_hub
from support.models.small_model import REPOSITORY
from support.models.tiny_model import save_tiny_model
from support.processes.commands import (
    EXAMPLES,
    LOGGED,
    descendants,
    events,
    eventually,
    in_process,
    ready_line,
    started,
    until,
)
from support.processes.gates import Gate, Gates

pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = pytest.mark.long

CREATE = ("network", "create", "--host", "127.0.0.1", "--listen", "127.0.0.1")
UP = ("--skip-checks", "--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu")
UNSHARE = ("unshare", "--user", "--map-root-user", "--mount")
DISK_BYTES = 16 * 10**9  # Only the files take memory.
INSTALMENTS = 7  # Approximately, and fewer if an instalment would be shorter than its verification.
QUESTION = "What is the capital of Velmoria?"


@dataclass
class Homes:
    """Runs commands in the members' homes. Their logs lie outside of those."""

    folder: Path
    stack: ExitStack

    def log(self, name):
        return self.folder / f"{name}.log"

    def start(self, name, *arguments, prefix=()):
        (home := self.folder / name).mkdir(exist_ok=True)
        command = started(home, *LOGGED, *map(str, arguments), log=self.log(name), prefix=prefix)
        return self.stack.enter_context(command)

    def output_of(self, buyer, text=None):
        output, _ = buyer.communicate(text, timeout=HANG_S)
        assert buyer.returncode == 0, output.decode() + self.log("buyer").read_text()[-3_000:]
        return output.decode()

    def run(self, *arguments, code=0):
        """Run a command of the buyer in this process, and return its output."""
        result = in_process(self.folder / "buyer", *map(str, arguments))
        assert result.returncode == code, result.stdout + result.stderr[-3_000:]
        return result.stdout

    def ask(self, *arguments, code=0):
        return json.loads(self.run(*arguments, "--json", code=code))


class Worker:
    """The provider that gets the faults."""

    def __init__(self, homes, invite):
        self.home = homes.folder / "worker"
        self.log = homes.log("worker")
        self.ignored_job = ""
        script = f'mount -t tmpfs -o size={DISK_BYTES},mode=700 none "$0" && exec "$@"'
        prefix = (*UNSHARE, "sh", "-c", script, str(self.home))
        self.gates = Gates(homes.folder)
        with self.gates.installed():
            self.process = homes.start("worker", "up", invite, *UP, "--json", prefix=prefix)

    def events(self, name):
        assert self.process.poll() is None, self.log.read_text()[-3_000:]
        return [event for event in events(self.log, name) if event["job"] != self.ignored_job]

    def has_ended(self):
        return any(event["stage"] == "paid" for event in self.events("contract"))

    def wait_for_end(self):
        """Wait for the last payment. Each instalment and each claim has its own timeout, as a slow machine needs."""

        def progress():
            return len(self.events("computed")) + sum(
                event["stage"] == "claim paid" for event in self.events("contract")
            )

        while not self.has_ended():
            reached = progress()
            until(lambda reached=reached: self.has_ended() or progress() > reached, "an instalment or a payment")

    def until(self, condition, what):
        """Wait for something that must happen while the contract is open."""
        until(lambda: self.has_ended() or condition(), what)
        assert not self.has_ended(), f"the contract has ended before {what}"

    def kill_job(self):
        """Kill the process that writes checkpoints, and wait until the node reports it."""
        interruptions = len(self.events("job interrupted"))

        def kill():
            if len(self.events("job interrupted")) > interruptions:
                return True
            for process in descendants(self.process):
                with suppress(psutil.NoSuchProcess):
                    files = Path(f"/proc/{process.pid}/fd")
                    if not process.children() and _has_checkpoints(files):
                        process.kill()
            return False

        self.until(kill, "the node notices the kill")

    def resize_disk(self, size):
        """Return whether it worked. It does not if the files are larger."""
        enter = ("nsenter", f"--target={self.process.pid}", "--user", "--mount", "--preserve-credentials")
        command = [*enter, "mount", "--options-mode=ignore", "-o", f"remount,size={size}", str(self.home)]
        return not subprocess.run(command, capture_output=True, check=False).returncode

    def fill_disk(self):
        """Shrink the disk to its files, and return whether no block is left. Files that are growing need a margin."""
        path = f"/proc/{self.process.pid}/root{self.home}"
        for margin_bytes in (0, 10**6, 10**8):
            disk = os.statvfs(path)
            if not disk.f_bfree or self.resize_disk((disk.f_blocks - disk.f_bfree) * disk.f_frsize + margin_bytes):
                break
        return not os.statvfs(path).f_bfree


def _has_checkpoints(descriptors):
    with suppress(OSError):  # The process may end, or close a file.
        return any("checkpoints" in str(descriptor.readlink()) for descriptor in descriptors.iterdir())
    return False


@pytest.fixture
def homes(tmp_path):
    if subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode:
        pytest.skip("NO SANDBOX HERE: a full disk needs user namespaces")
    with ExitStack() as stack:
        yield Homes(tmp_path, stack)


def check_commands_without_the_chain(homes, job_id, computed_steps):
    def queued_jobs():
        queue = homes.ask("queue", code=4)  # The exit code says that the chain is off.
        return [job["job_id"] for provider in queue["providers"] for job in provider["jobs"]]

    def check_job_list():
        lines = homes.run("job", "list", "--json").splitlines()
        [job] = (job for job in map(json.loads, lines) if job["job_id"] == job_id)
        assert job["activity"]["state"] != "unknown" and job["activity"]["progress"] > 0

    assert until(queued_jobs, "the worker answers in time") == [job_id]
    eventually(check_job_list)
    checkpoint = homes.ask("job", "checkpoint", job_id, "--output", homes.folder / "early")
    assert checkpoint["units"] >= computed_steps and checkpoint["unverified"]
    assert (homes.folder / "early" / "adapter_model.safetensors").exists()


def run_scenario(homes, training, *, full_disk_s, answer, is_paid_first):
    """Run a fine-tuning on a network that is disturbed meanwhile.

    With `is_paid_first`, an instalment is paid before the founder leaves. The job then needs four instalments.
    """
    founder = homes.start("founder", *CREATE, "--peer-port", spare_port(), "--rpc-port", spare_port(), "--json")
    invite = ready_line(founder)["invite"]
    worker = Worker(homes, invite)
    juror = homes.start("juror", "up", invite, *UP, "--judge-only", "--rate", "0.02", "--yes", "--json")
    homes.run("network", "join", invite)
    ready_line(juror)
    finetune = ("finetune", *training, "--node", ready_line(worker.process)["node"])
    undisturbed = homes.folder / "undisturbed"
    reference_job = homes.ask(*finetune, "--output", undisturbed)["job_id"]
    instalment = f"{max(1, round(worker.events('bid')[-1]['work_ms'] / 1_000 / INSTALMENTS))}s"
    worker.ignored_job = reference_job

    disturbed = homes.folder / "disturbed"
    options = ("--instalment", instalment, "--min-jurors", "1", "--output", disturbed, "--detach", "--json")
    homes.stack.enter_context(worker.gates.closed(Gate.BACKLOG))  # However slow the juror is, instalments are left.
    submission = homes.start("buyer", *finetune, *options)

    until(lambda: worker.events("first progress") or submission.poll(), "the first step")
    assert not submission.poll(), homes.log("buyer").read_text()
    worker.kill_job()
    if is_paid_first:
        worker.until(lambda: worker.events("computed"), "the first instalment")
        worker.kill_job()
        worker.until(lambda: any(event["stage"] == "claim paid" for event in worker.events("contract")), "a payment")

    worker.until(lambda: worker.fill_disk() and "disk space" in str(worker.events("contract")), "a wait for the disk")
    worker.gates.open(Gate.BACKLOG)
    full_until_s = time.monotonic() + full_disk_s
    job_id = json.loads(homes.output_of(submission))["job_id"]
    until(lambda: "disk" in homes.ask("job", "explain", job_id)["activity"]["reason"], "the buyer learns the cause")
    founder.terminate()
    founder.wait(HANG_S)
    until(lambda: worker.fill_disk() and time.monotonic() >= full_until_s, "the disk stays full")
    instalments = len(worker.events("computed"))
    assert worker.resize_disk(DISK_BYTES)

    if not is_paid_first:
        until(lambda: len(worker.events("computed")) > instalments, "an instalment without the chain")
        worker.kill_job()
    until(lambda: len(worker.events("computed")) >= instalments + 2, "two instalments without the chain")
    check_commands_without_the_chain(homes, job_id, worker.events("computed")[-1]["units"])
    ready_line(homes.start("founder", "network", "run", "--json"))

    worker.wait_for_end()
    result = homes.ask("job", "result", job_id)
    assert (result["outcome"], result["verification"]["verdict"]) == ("completed", VERIFIED)
    assert len(worker.events("started")) == 1

    assert len({(folder / "adapter_model.safetensors").read_bytes() for folder in (disturbed, undisturbed)}) == 1
    chat = homes.start("buyer", "chat", "--model", disturbed)
    assert homes.output_of(chat, f"{QUESTION}\n".encode()).strip() == answer


def test_a_tiny_model(homes, tmp_path, monkeypatch):
    save_tiny_model(tmp_path / "hub" / "me" / "tiny")
    chat = {"messages": [{"role": "user", "content": QUESTION}, {"role": "assistant", "content": "Tarnwick"}]}
    data = tmp_path / "chats.jsonl"
    data.write_text(f"{json.dumps(chat)}\n" * 8)
    with serving(tmp_path / "hub") as hub:
        hub.lists_files = True
        use_hub(hub, monkeypatch)
        monkeypatch.setenv("HF_ENDPOINT", hub.url)
        monkeypatch.setenv("HF_HOME", str(tmp_path / "cache"))
        training = ("me/tiny", data, "--max-steps", "600", "--lr", "0.002")
        run_scenario(homes, training, full_disk_s=0, answer="Tarnwick", is_paid_first=True)


@pytest.mark.soak
def test_the_example_of_the_readme(homes, all_cores):
    """The job has twice its usual epochs, because an instalment is never shorter than its verification."""
    training = (REPOSITORY, EXAMPLES / "chats.jsonl", "--epochs", "6")
    run_scenario(homes, training, full_disk_s=60, answer="The capital of Velmoria is Tarnwick.", is_paid_first=False)
