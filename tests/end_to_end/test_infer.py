"""Tests `cyxnode submit infer` and `demo --infer` with real processes and a model that they have trained."""

from __future__ import annotations

import json
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from cyxnode.executor.data.tensors import write_tensors
from cyxnode.ledger.deployment.waits import parse_waits
from cyxnode.protocol.evidence.receipt import load_receipt, verify_receipt
from cyxnode.protocol.limits.job import ABSENT_JURORS_WAIT_S
from support.harness.patience import HANG_S
from support.models.small_model import small_gguf
from support.processes.commands import EXAMPLES, events, in_process, left_over, started, until

pytestmark = pytest.mark.long
PROMPT = "A harbour at "


class Network:
    """A demo network that keeps running after its own job."""

    def __init__(self, demo: subprocess.Popen[bytes], log: Path, end: dict[str, Any]) -> None:
        self.demo = demo
        self.log = log
        self.end = end
        words = log.read_text().split("CYXNODE_HOME=")[1].split()
        self.home = Path(words[0])
        self.rpc = words[1].removeprefix("CYXNODE_RPC=")

    def offers(self, model: str) -> list[dict[str, Any]]:
        """Return the market's rows for the models of this name."""
        lines = in_process(self.home, "market", "models", "--rpc", self.rpc, "--json").stdout.splitlines()
        return [row for row in map(json.loads, lines) if row["name"] == model]

    def loaded_copies(self, model: str) -> int:
        """Return how many nodes announce that they have loaded a model."""
        return sum(row["warm"] for row in self.offers(model))

    def ask(self, *arguments: str, stdin: str | None = None) -> subprocess.CompletedProcess[str]:
        command = ("submit", "infer", "--model", "tiny-lm", "--rpc", self.rpc, *arguments)
        if stdin is None:
            return in_process(self.home, *command)
        with started(self.home, *command) as process:
            out, err = process.communicate(stdin.encode(), timeout=HANG_S)
        return subprocess.CompletedProcess(command, process.returncode, out.decode(), err.decode())


@contextmanager
def demo_network(home: Path, node_count: int) -> Iterator[Network]:
    """Run `cyxnode demo --infer --keep --json`, so that tests can send it further jobs."""
    log = home / "demo.log"
    command = ("demo", "--nodes", str(node_count), "--infer", "--keep", "--json", "--prompt", PROMPT)
    with started(home, *command, log=log) as demo:
        until(lambda: "CYXNODE_RPC=" in log.read_text() or demo.poll() is not None, "the demo's answer")
        assert demo.poll() is None and demo.stdout is not None, log.read_text()
        yield Network(demo, log, json.loads(demo.stdout.readline()))
        demo.send_signal(signal.SIGINT)
        assert demo.wait(timeout=HANG_S) == 130
    until(lambda: not left_over(home), "all ended")


@pytest.fixture(scope="module")
def network(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with demo_network(tmp_path_factory.mktemp("infer"), node_count=2) as network:
        yield network


@pytest.fixture
def network_with_spare_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    """A job that began with a jury moves only if a worker and a juror remain."""
    with demo_network(tmp_path_factory.mktemp("failover"), node_count=3) as network:
        yield network


def test_the_demo_answers_from_the_text_that_it_was_trained_on(network: Network) -> None:
    end = network.end
    assert end["outcome"] == "completed"
    (answer,) = end["results"]
    assert answer["text"].startswith("night is a market without a hall.") and answer["tokens_generated"] > 0
    assert len(end["verified_by"]) == 1
    assert end["balances_before"]["requester"] != end["balances_after"]["requester"]
    assert verify_receipt(load_receipt(Path(end["receipt"]).read_bytes()))


def test_a_small_local_network_forgets_a_dead_juror_while_a_buyer_waits_for_that(network: Network) -> None:
    chain_info = json.loads(in_process(network.home, "chain", "info", "--rpc", network.rpc, "--json").stdout)
    assert parse_waits(chain_info["waits"].split())["check_in"] < ABSENT_JURORS_WAIT_S


def test_an_answer_is_shown_and_kept_with_its_receipt(network: Network, tmp_path: Path) -> None:
    command_result = network.ask("--num-predict", "20", "--output", str(tmp_path), stdin=PROMPT + "\n")
    assert command_result.returncode == 0, command_result.stderr
    assert command_result.stdout.startswith("night is a market wi\n\njob id"), command_result.stdout
    assert "status        completed" in command_result.stdout
    (receipt,) = tmp_path.glob("*.receipt.json")
    (answers,) = tmp_path.glob("*.answers.json")
    assert json.loads(answers.read_text())["answers"][0]["text"] == "night is a market wi"
    assert in_process(tmp_path, "receipt", "verify", str(receipt)).returncode == 0
    job = receipt.name.split(".")[0]
    assert json.loads(in_process(network.home, "job", "result", job, "--json").stdout)["answers"] == str(answers)


def test_an_estimate_prints_prices_and_submits_nothing(network: Network) -> None:
    result = network.ask("--prompt", PROMPT, "--estimate", "--json")
    prices = json.loads(result.stdout)
    assert result.returncode == 0 and 0 < prices["price_low_micro_cyx"] <= prices["price_high_micro_cyx"]
    assert "submitted" not in result.stderr


def test_the_error_for_an_unserved_model_lists_the_served_ones(network: Network) -> None:
    result = network.ask("--model", "other", "--prompt", "?")
    assert result.returncode == 2 and "no node serves other" in result.stderr and "tiny-lm" in result.stderr


def test_adding_and_removing_a_model_updates_the_market(network: Network, tmp_path: Path) -> None:
    def is_logged(event: str) -> bool:
        return any(record["model"] == "untrained" for record in events(network.home / "node1.log", event))

    weights = tmp_path / "weights"
    weights.write_bytes(write_tensors({}))  # The model keeps its initial weights.
    source = ("--torch", str(EXAMPLES / "tiny_lm.py"), str(weights))
    added = in_process(network.home, "models", "add", "untrained", *source, "--price", "0.002", "--skip-test", "--json")
    assert added.returncode == 0, added.stderr
    until(lambda: is_logged("model_offered"), "the node offers the model")
    (row,) = until(lambda: network.offers("untrained"), "others hear of it")
    assert (row["model"], row["kind"]) == (json.loads(added.stdout)["model"], "torch")
    assert row["price_micro_cyx"] == [2_000, 2_000]
    removed = in_process(network.home, "models", "remove", "untrained")
    assert removed.returncode == 0, removed.stderr
    until(lambda: is_logged("model_withdrawn"), "the node does not offer it any more")
    until(lambda: not network.offers("untrained"), "others hear of that, too")


@pytest.mark.soak
def test_a_real_model_in_llama_cpp_knows_the_capital_of_france(network: Network) -> None:
    priced = ("--price", "0.002")
    added = in_process(network.home, "models", "add", "smollm2", "--from", str(small_gguf()), "--skip-test", *priced)
    assert added.returncode == 0, added.stderr
    until(lambda: network.loaded_copies("smollm2") == 2, "the worker and its juror have loaded the model")
    question = ("--prompt", "What is the capital of France?", "--system", "You are a helpful assistant.")
    result = network.ask("--model", "smollm2", *question, "--num-predict", "16", "--wait", "10m", "--json")
    assert result.returncode == 0, result.stderr
    end = json.loads(result.stdout)
    assert "Paris" in end["results"][0]["text"]
    assert verify_receipt(load_receipt(Path(end["receipt"]).read_bytes()))


def test_a_conversation_is_one_contract_and_outlives_ctrl_c(network: Network, tmp_path: Path) -> None:
    command = ("chat", "--model", "tiny-lm", "--rpc", network.rpc, "--num-predict", "40")
    log = tmp_path / "chat.log"
    with started(network.home, *command, log=log) as process:
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(f"{PROMPT}\n".encode())
        # the blank at the end of a line is no part of the prompt, so the answer begins with it
        first = b""
        while not first.endswith(b"\n") and (piece := process.stdout.read(64)):
            first += piece
        process.send_signal(signal.SIGINT)
        until(lambda: "Ctrl-D ends the conversation" in log.read_text() or process.poll() is not None, "a hint")
        rest, _ = process.communicate(f"\n{PROMPT}\n".encode(), timeout=HANG_S)
    assert process.returncode == 0, log.read_text()
    # The first exchange and the second prompt overflow the context of 64 tokens.
    assert first == rest and first.startswith(b" night is a market w"), log.read_text()
    assert "dropped the oldest prompt" in log.read_text()
    assert "2 responses for 0." in log.read_text() and log.read_text().count("  started ") == 1


@pytest.mark.soak  # the notice takes ten minutes
def test_another_node_answers_when_the_worker_is_killed(network_with_spare_node: Network, tmp_path: Path) -> None:
    from psutil import Process

    network = network_with_spare_node
    log = tmp_path / "submit.log"
    (tmp_path / "prompts.txt").write_text("\n".join([PROMPT] * 64))
    command = ("submit", "infer", "--model", "tiny-lm", "--rpc", network.rpc, "--json", "--replace-after", "30")
    with started(network.home, *command, "--batch", str(tmp_path / "prompts.txt"), log=log) as submit:
        until(lambda: "  started " in log.read_text(), "a worker")
        worker = next(line.split()[4] for line in log.read_text().splitlines() if "  started " in line)
        node = next(
            one for one in Process(network.demo.pid).children(recursive=True)
            if "run" in one.cmdline() and _node_of(network, one).startswith(worker)
        )  # fmt: skip
        node.kill()
        out, _ = submit.communicate(timeout=HANG_S)
    assert submit.returncode == 0 and "  resuming " in log.read_text(), log.read_text()
    end = json.loads(out)
    assert end["outcome"] == "completed" and len(end["results"]) == 64
    assert not load_receipt(Path(end["receipt"]).read_bytes())["worker"].startswith(worker)


def _node_of(network: Network, process: Any) -> str:
    """The id of a node of the demo, by its --name."""
    command = process.cmdline()
    name = command[command.index("--name") + 1] if "--name" in command else ""
    lines = [line.split() for line in network.log.read_text().splitlines()]
    return next((words[3] for words in lines if len(words) > 3 and words[2] == name), "")
