"""Cancellations in a group of real processes, while the submitting process is suspended or the chain is off."""

import json
import os
import signal
import warnings
from contextlib import contextmanager

import pytest

import cyxnode
from support.harness.patience import HANG_S
from support.processes.commands import in_process, started, suspend_between_writes, until
from support.processes.script_pair import answer, script_pair
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [pytest.mark.long, needs_bubblewrap]
SAVE_WHEN_STOPPED = """
import pathlib, signal, sys
signal.signal(signal.SIGTERM, lambda *_: (pathlib.Path("saved.txt").write_text("saved"), sys.exit(0)))
print("ready", flush=True)
signal.pause()
"""


@pytest.fixture
def group(tmp_path, monkeypatch):
    (project := tmp_path / "project").mkdir()
    (project / "train.py").write_text(SAVE_WHEN_STOPPED)
    monkeypatch.chdir(project)
    with script_pair(tmp_path) as pair:
        yield pair


def listed_jobs(home):
    return [json.loads(line) for line in in_process(home, "job", "list", "--json").stdout.splitlines()]


def node_is_idle(group):
    return ": idle" in in_process(group.laptop, "queue").stdout


@contextmanager
def running_script(group):
    with started(group.laptop, "submit", "script", "train.py", "--run-name", "typo") as submit:
        assert submit.stdout.readline().strip() == b"ready"
        yield submit


def check_saved(group):
    result = json.loads(in_process(group.laptop, "job", "result", "typo", "--json").stdout)
    assert result["outcome"] == "cancelled" and os.listdir(result["folder"]) == ["saved.txt"]


def cancel_by_command(home):
    cancel = in_process(home, "job", "cancel", "typo")
    assert (cancel.returncode, cancel.stderr) == (0, "")


def cancel_from_python(home):
    client = cyxnode.Client(home=home)
    with warnings.catch_warnings(action="error", category=UserWarning):
        client.cancel("typo")
    client.close()


@pytest.mark.parametrize("cancel", [cancel_by_command, cancel_from_python])
def test_a_script_is_stopped_while_its_submit_is_suspended(group, cancel):
    with running_script(group) as submit:
        suspend_between_writes(submit, group.laptop / "requester")
        cancel(group.laptop)
        until(lambda: node_is_idle(group), "the script has stopped")
        submit.send_signal(signal.SIGCONT)
        assert submit.wait(HANG_S) == 130
    check_saved(group)


@pytest.mark.parametrize("cancel", [cancel_by_command, cancel_from_python])
def test_a_detached_script_is_stopped_while_the_chain_is_off(group, cancel):
    with running_script(group):
        pass
    os.killpg(group.chain.pid, signal.SIGKILL)
    assert "running" in in_process(group.laptop, "queue").stdout
    cancel(group.laptop)
    until(lambda: "the computed work waits" in in_process(group.laptop, "queue").stdout, "the script has stopped")
    assert [job["job_state"] for job in listed_jobs(group.laptop)] == ["cancelling"]


def test_a_submission_that_waits_for_the_chain_is_listed_and_cancelled_by_its_name(group):
    os.killpg(group.chain.pid, signal.SIGKILL)
    with started(group.laptop, "submit", "script", "train.py", "--run-name", "typo", "--wait", "12h") as submit:
        until(lambda: any(job["activity"]["blocker"] for job in listed_jobs(group.laptop)), "the job waits")
        blocker = answer(group.laptop, "job", "status", "typo")["activity"]["blocker"]
        assert (blocker["cause"], blocker["ended_by"]) == ("chain", "founder")
        cancel_by_command(group.laptop)
        assert b"cancelled before a node had it" in submit.communicate(timeout=HANG_S)[1]
    assert [job["outcome"] for job in listed_jobs(group.laptop)] == ["cancelled"]
