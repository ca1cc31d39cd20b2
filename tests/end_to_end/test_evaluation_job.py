"""`cyxnode eval` as a job of a real group, with SmolLM2-135M: its queue, a pause, a killed node and Ctrl-C."""

from __future__ import annotations

import json
import signal
from contextlib import ExitStack

import numpy as np
import pytest

from support.models.small_model import REPOSITORY, small_gguf
from support.processes.commands import descendants, in_process, processes, ready_line, started, until
from support.processes.script_pair import join
from support.serving.scripted_hosts import LAYER, save_adapter

pytestmark = pytest.mark.long
UNTIL_EXIT = "--until-stdin-closes"
NODE = ("up", "--yes", "--skip-checks", "--no-mdns", "--listen", "127.0.0.1:0", "--device", "cpu", "--threads", "1")
PROMPTS = 32
WIDTH = 576  # The hidden size of the model.
WAITING_SCRIPT = "import time\ntime.sleep(3600)\n"


def test_an_evaluation_waits_resumes_and_pays_once(tmp_path):
    small_gguf()  # This skips the test without llama.cpp or the hub.
    provider, buyer, invite, adapter = (tmp_path / name for name in ("provider", "buyer", "invite", "adapter"))
    buyer.mkdir()
    rows = "".join(f"Ticket {number},{'card' if number % 2 else 'loan'}\n" for number in range(PROMPTS))
    (tmp_path / "test.csv").write_text(f"prompt,completion\n{rows}")
    shapes = {"A": (2, WIDTH), "B": (WIDTH, 2)}
    tensors = {f"{LAYER}.lora_{side}.weight": np.full(shape, 0.01, "f4") for side, shape in shapes.items()}
    save_adapter(adapter, tensors, base_model_name_or_path=REPOSITORY)
    (tmp_path / "script").mkdir()
    (tmp_path / "script/main.py").write_text(WAITING_SCRIPT)
    command = ("eval", str(adapter), str(tmp_path / "test.csv"), "--max-tokens", "4", "--json")

    def run(*arguments, home=buyer):
        result = in_process(home, *arguments)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def jobs(*options):
        return [json.loads(line) for line in run("job", "list", "--json", *options).splitlines()]

    def reaches(state):
        return until(lambda: next((job for job in jobs("--kind", "eval") if job["job_state"] == state), None), state)

    def queue():
        (listed,) = json.loads(run("queue", "--json"))["providers"]
        return [(job["name"], job["activity"]["state"]) for job in listed["jobs"]]

    def submit_script(name):
        run("submit", "script", str(tmp_path / "script/main.py"), "--yes", "--detach", "--run-name", name)

    with ExitStack() as stack:
        start = stack.enter_context(processes(provider))
        addresses = ("--listen", "127.0.0.1", "--host", "127.0.0.1", "--rpc-port", "0", "--peer-port", "0")
        ready_line(start("network", "network", "create", "--name", "lab", *addresses, "--out", str(invite), UNTIL_EXIT))
        ready_line(node := start("node", *NODE, "--scripts-from", join(buyer, str(invite)), UNTIL_EXIT))

        submit_script("earlier")
        with started(buyer, *command, log=tmp_path / "first.log") as first:
            name = reaches("queued")["job_id"]
            submit_script("later")
            assert queue() == [("earlier", "running"), (name, "queued"), ("later", "queued")]
            run("job", "cancel", "earlier")
            until(lambda: reaches("running")["activity"]["progress"], "the first responses")
            run("pause", home=provider)
            assert reaches("paused")["cost_micro_cyx"] > 0
            assert queue() == [(name, "paused"), ("later", "queued")]
            first.send_signal(signal.SIGINT)
            first.wait()
        assert "responses are kept" in (tmp_path / "first.log").read_text()
        run("job", "cancel", "later")

        with started(buyer, *command, log=tmp_path / "second.log") as second:
            reaches("queued")
            run("resume", home=provider)
            reaches("running")
            for process in *descendants(node), node:
                process.kill()
            reaches("worker offline")
            ready_line(start("restarted", *NODE, UNTIL_EXIT))
            *earlier, last = map(
                json.loads, run("job", "watch", jobs("--kind", "eval")[0]["job_id"], "--json").splitlines()
            )
            assert earlier and (last["job_state"], last["outcome"]) == ("ended", "completed")
            result = json.loads(second.communicate()[0])
        assert run("job", "watch", name).startswith("cancelled: it was interrupted")
        assert len(result["rows"]) == PROMPTS and f"are stored from {name}," in str(result["notes"])
        again = json.loads(run(*command))
        assert (again["rows"], again["cost_micro_cyx"]) == (result["rows"], 0)
        listed = [(job["kind"], job["outcome"]) for job in jobs() if job["kind"] not in ("train", "script")]
        assert listed == [("eval", "completed"), ("eval", "completed"), ("eval", "cancelled")]
        run("job", "delete", "--yes", *(job["job_id"] for job in jobs("--kind", "eval")))
        assert not list(buyer.rglob("responses/*"))
