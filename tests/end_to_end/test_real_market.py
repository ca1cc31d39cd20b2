"""Four nodes that really train and verify: a decoy, a buyer that detaches or is stopped, and a killed worker."""

from __future__ import annotations

import json
import math
import os
import re
import signal
from pathlib import Path
from types import SimpleNamespace

import pytest

from cyxnode.client.requester.client import Client
from cyxnode.client.requester.job_index import open_job_index
from cyxnode.executor.data.tensors import read_tensors
from support.harness.patience import HANG_S
from support.processes.commands import (
    LOGGED,
    environment,
    events,
    in_process,
    job_file,
    processes,
    ready_line,
    started,
    until,
)
from support.processes.gates import Gate, Gates

pytestmark = pytest.mark.long
STEPS_PER_EPOCH = 44
RATE = 20_000  # a node's default price, in micro-CYX per second
WORK_S = 5  # the duration to be bid for a job of instalments
DECOY_NODE = "a"
# Its rate is far above the others', so it wins no other job, and its fee differs from theirs.
DECOY_OPTIONS = ("--decoys", "--rate", "1", "--sandbox", "none")


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    home = tmp_path_factory.mktemp("market")
    with processes(home, *LOGGED) as start:
        rpc = ready_line(start("chain", "chain", "run", "--in-memory", "--port", "0"))["url"]
        common = ("--rpc", rpc, "--listen", "127.0.0.1:0")
        ready_line(start("bootstrap", "bootstrap", "run", *common))

        def node(name):
            options = ("--name", name, "--min-jurors", "3", "--no-models", "--faucet")
            return start(name, "run", *common, *options, *(DECOY_OPTIONS if name == DECOY_NODE else ()))

        gates = Gates(home)
        with gates.installed():
            nodes = {name: node(name) for name in "abcd"}
        for process in nodes.values():
            ready_line(process)
        buyer = ("--name", "requester", "--rpc", rpc)
        assert in_process(home, "chain", "airdrop", "--cyx", "500", *buyer).returncode == 0
        yield SimpleNamespace(home=home, rpc=rpc, nodes=nodes, node=node, buyer=buyer, gates=gates)


def logged(network, event):
    """Each record of this kind, with the name of its node."""
    return [(name, record) for name in network.nodes for record in events(network.home / f"{name}.log", event)]


def reached(network, job, stage):
    """The name of the worker, once for each time that it has logged this stage of a job."""
    return [name for name, one in logged(network, "contract") if (one["job"], one["stage"]) == (job, stage)]


def paid_claims(network, job):
    return reached(network, job, "claim paid")


def assert_trains_on_while_jurors_are_frozen(network, job):
    """On a machine so slow that the jurors are missed before the claim, the worker waits with it instead."""
    worker = until(lambda: [name for name, one in logged(network, "started") if one["job"] == job], "the start")[0]
    jurors = [process for name, process in network.nodes.items() if name != worker]
    for process in jurors:
        process.send_signal(signal.SIGSTOP)
    try:
        until(
            lambda: (
                len(reached(network, job, "worked")) >= len(paid_claims(network, job)) + 2
                or reached(network, job, "waiting to claim")
            ),
            "the next instalment is computed while a claim is open",
        )
    finally:
        for process in jurors:
            process.send_signal(signal.SIGCONT)


def run(network, *arguments):
    result = in_process(network.home, *arguments, *network.buyer, "--json")
    assert result.returncode == 0, result.stderr
    return json.loads(result.stdout)


def assert_bought_once(network, end, epochs):
    """Returns the receipt."""
    assert (end["outcome"], end["reason"]) == ("completed", ""), end
    receipt = json.loads(Path(end["receipt"]).read_text())
    assert receipt["units"] == {"paid": epochs * STEPS_PER_EPOCH, "all": epochs * STEPS_PER_EPOCH}
    assert len(receipt["verified_by"]) >= 2 and os.path.getsize(end["weights"]) == receipt["result"]["bytes"]
    assert end["cost_micro_cyx"] == sum(receipt["paid"].values()) - receipt["paid"]["returned"]
    verified = in_process(network.home, "receipt", "verify", end["receipt"], "--rpc", network.rpc)
    assert verified.returncode == 0, verified.stderr
    return receipt


def test_honest_jurors_find_the_decoy_invalid_which_costs_its_own_node_the_deposit(network, tmp_path):
    def stake_and_balance(name):
        balance = in_process(network.home, "wallet", "balance", "--name", name, "--rpc", network.rpc, "--json")
        purse = json.loads(balance.stdout)["escrow"]
        return purse["stake_micro_cyx"], purse["balance_micro_cyx"]

    before = {name: stake_and_balance(name) for name in network.nodes}
    order = str(job_file(tmp_path, epochs="2"))
    options = ("--worker", DECOY_NODE, "--name", "nobody", "--budget", "40", "--faucet", "--rpc", network.rpc)
    result = in_process(network.home, "treasury", "decoy", order, *options)
    assert result.returncode == 0, result.stdout + result.stderr
    finding, *verdicts = result.stdout.splitlines()
    assert finding == f"none of the {len(verdicts)} jurors who answered approved the invalid result"
    assert all(line.endswith("found it invalid") for line in verdicts)
    after = {name: stake_and_balance(name) for name in network.nodes}
    assert after.pop(DECOY_NODE)[0] < before.pop(DECOY_NODE)[0]
    assert after == before


def test_a_program_may_end_after_submit_and_a_later_one_cancels(network, tmp_path, monkeypatch):
    for name, value in environment(network.home).items():
        monkeypatch.setenv(name, value)
    with Client(home=network.home, rpc=network.rpc) as client:
        job = client.submit(job_file(tmp_path, epochs="1000"), budget=100)
        assert client.list()[0].job_state == "running"
    until(lambda: [one for _, one in logged(network, "first progress") if one["job"] == job], "the worker trains")
    with Client(home=network.home, rpc=network.rpc) as client:
        client.cancel(job)
        result = client.result(job)
    assert result.outcome == "cancelled" and result.weights
    assert 0 < result.receipt["units"]["paid"] < 1000 * STEPS_PER_EPOCH


def test_a_job_of_instalments_without_its_buyer_and_with_a_killed_worker_gives_the_same_weights(network, tmp_path):
    quote = run(network, "submit", "train", str(job_file(tmp_path, epochs="200")), "--estimate")
    epochs = math.ceil(200 * WORK_S * RATE / quote["price_low_micro_cyx"])  # so on a machine of any speed
    order = job_file(tmp_path, epochs=str(epochs), budget="10")
    order.write_text(f"import torch\ntorch.manual_seed(0)\n{order.read_text()}")

    with network.gates.closed(Gate.BACKLOG):  # Some steps must be left for the restarted worker.
        job = run(network, "submit", "train", str(order), "--instalment", "1s", "--detach")["job_id"]
        assert_trains_on_while_jurors_are_frozen(network, job)
        worker = until(lambda: paid_claims(network, job), "the first instalment is paid")[0]
        os.killpg(network.nodes[worker].pid, signal.SIGKILL)
        network.nodes[worker].wait()

    saved = run(network, "job", "checkpoint", job, "--output", str(tmp_path / "early.safetensors"))  # from a juror
    assert 0 < saved["units"] < saved["units_total"] == epochs * STEPS_PER_EPOCH
    assert saved["checkpoint_uri"].startswith("ipfs://")

    network.nodes[worker] = network.node(worker)  # on another port, and with a new log
    assert run(network, "job", "explain", job)["job_id"] == job
    until(lambda: reached(network, job, "paid"), "the job ends without its buyer")
    until(lambda: run(network, "job", "explain", job)["activity"]["state"] == "ready", "the buyer learns of the end")
    assert events(network.home / f"{worker}.log", "first progress")[0]["step"] > saved["units"]

    end = run(network, "job", "result", job)
    receipt = assert_bought_once(network, end, epochs)
    assert len(receipt["instalments"]) >= 3
    assert (end["job_id"], len(receipt["stages"])) == (job, 1), "one contract"
    with open_job_index(network.home, "requester") as book:
        curve = book.find(job).worked[1].metrics.curve
    assert (curve[0][0], curve[-1][0]) == (1, epochs * STEPS_PER_EPOCH) and curve[-1][1] < curve[0][1]
    early = weights_of({"weights": saved["output"]})
    assert early.keys() == weights_of(end).keys() and early != weights_of(end)
    assert set(run(network, "job", "status", job)["verified_by"]) == set(receipt["verified_by"])

    # The undisturbed run is one instalment. Its buyer sleeps through it, and does not buy again when it wakes.
    earlier_starts = len(logged(network, "started"))
    log = tmp_path / "submit.log"
    with started(network.home, "submit", "train", str(order), *network.buyer, "--json", log=log) as submit:
        until(lambda: "  started " in log.read_text(), "a worker is bound")
        submit.send_signal(signal.SIGSTOP)
        job = re.findall(r"job id +(\w+)", log.read_text())[-1]  # The stopped buyer may hold its journal's lock.
        until(lambda: paid_claims(network, job), "the claim is paid")
        submit.send_signal(signal.SIGCONT)
        undisturbed = json.loads(submit.communicate(timeout=HANG_S)[0])
    assert len(assert_bought_once(network, undisturbed, epochs)["instalments"]) == 1
    assert len(logged(network, "started")) == earlier_starts + 1
    assert weights_of(end) == weights_of(undisturbed)
    assert end["final_metrics"] == undisturbed["final_metrics"]


def weights_of(end):
    return {name: one.tobytes() for name, one in read_tensors(Path(end["weights"]).read_bytes()).items()}
