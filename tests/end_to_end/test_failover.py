"""Kills the real worker of a chat, and that of a job for a model server. `test_gateway.py` has the gateway's case."""

import json
import re
from contextlib import contextmanager
from pathlib import Path
from threading import Event

import psutil
import pytest

from support.harness.patience import HANG_S
from support.models.small_model import small_gguf
from support.processes.commands import left_over, ready_line, started, until
from support.processes.gates import Gate, Gates
from support.serving.model_server import MODEL, model_server

pytestmark = pytest.mark.long


@contextmanager
def two_nodes(folder, source):
    """Run a local network whose two nodes serve `source`. Yield its home, options, log and process."""
    log = folder / "network.log"
    command = ("gateway", "--local", "--from", source, "--json", "--until-stdin-closes", "--listen", "127.0.0.1:0")
    with started(folder, *command, log=log) as process:
        ready_line(process)
        home = Path(re.search(r"the home (\S+) is temporary", log.read_text())[1])
        rpc, bootstrap = (re.search(rf" s  {name} +(\S+)", log.read_text())[1] for name in ("chain", "bootstrap"))
        yield home, ("--rpc", rpc, "--bootstrap", bootstrap), log, process
        process.stdin.close()
        process.wait(timeout=HANG_S)
    until(lambda: not left_over(folder), "all ended")


def test_another_worker_continues_a_chats_response(tmp_path):
    (model := tmp_path / "smollm2.gguf").symlink_to(small_gguf())
    log = tmp_path / "chat.log"
    gates = Gates(tmp_path)
    with gates.installed(), two_nodes(tmp_path, str(model)) as (home, options, *_):
        command = ("chat", "--model", "smollm2", "--num-predict", "64", "--temperature", "0")
        with started(home, *command, *options, log=log) as chat:
            with gates.closed(Gate.TOKEN):
                chat.stdin.write(b"Tell me a long story about a harbour.\n")
                worker = until(lambda: gates.held_pids(Gate.TOKEN) or chat.poll(), "the worker is held")
                assert chat.poll() is None, log.read_text()
                beginning = chat.stdout.read(1_000)
                psutil.Process(worker[0]).kill()
            rest, _ = chat.communicate(timeout=HANG_S)
    assert chat.returncode == 0 and log.read_text().count("looking for another worker") == 1, log.read_text()
    assert beginning and not rest.startswith(beginning) and len(rest.split()) > 20
    assert "1 response " in log.read_text()


def test_another_worker_takes_a_job_for_a_model_server(tmp_path):
    is_asked = Event()
    is_killed = Event()

    def script(request):
        if "Where?" in json.dumps(request["messages"]):
            is_asked.set()
            is_killed.wait(HANG_S)
        return {"content": "Tarnwick"}

    log = tmp_path / "submit.log"
    with model_server(script) as url, two_nodes(tmp_path, url) as (home, options, network_log, network):
        command = ("submit", "infer", "--model", MODEL, "--prompt", "Where?", "--json")
        with started(home, *command, *options, log=log) as submit:
            until(lambda: is_asked.is_set() or submit.poll(), "the server is asked")
            assert is_asked.is_set(), log.read_text()
            worker = re.search(r"worker (\S+) started", log.read_text())[1]
            name = next(line.split()[2] for line in network_log.read_text().splitlines() if f" {worker}" in line)
            next(node for node in psutil.Process(network.pid).children() if name in node.cmdline()).kill()
            is_killed.set()
            output, _ = submit.communicate(timeout=HANG_S)
    assert submit.returncode == 0, log.read_text()
    assert json.loads(output)["results"][0]["text"] == "Tarnwick"
    assert len(set(re.findall(r"worker (\S+) started", log.read_text()))) == 2
