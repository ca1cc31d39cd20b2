"""On a market, jurors on AVX2 judge a worker with a GPU's arithmetic whose model soon fits its one-word labels."""

import json
from pathlib import Path

import pytest
import trio

from cyxnode.client.local.network import balances
from cyxnode.protocol.contract.draw import JURORS_MIN, majority
from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.evidence.receipt import verify_receipt
from support.processes.commands import events, in_process
from support.processes.gpu_network import WORKER, gpu_network

pytestmark = [
    pytest.mark.gpu,
    pytest.mark.time_limit(3_600),
]
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
LABELS = {"Great film": "positive", "Dull film": "negative"}
STEPS = 24
# With short moving averages, Adam's steps stay large while the gradient shrinks, so the loss keeps falling.
RECIPE = f"--precision float32 --batch-size 2 --max-steps {STEPS} --lr 0.002 --betas 0.8,0.8"
T4 = {"card": "t4", "arithmetic": "T4", "is_qualified": True}


@pytest.fixture
def labels(tmp_path):
    from cyxnode.prepare.jobs.hub_index import read_index

    try:
        read_index(SMOLLM2)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    file = tmp_path / "labels.jsonl"
    with file.open("w") as lines:
        for text, label in LABELS.items():
            turns = {"system": "Label", "user": text, "assistant": label}
            messages = [{"role": role, "content": content} for role, content in turns.items()]
            print(json.dumps({"messages": messages}), file=lines)
    return file


def finetune(network, labels):
    options = f"{RECIPE} --required-device cuda --rpc {network.rpc} --max-cost 100 --faucet --json"
    output = str(labels.with_name("adapter"))
    return in_process(network.home, "finetune", SMOLLM2, str(labels), "--output", output, *options.split())


def verdicts(network):
    """Return the jurors' verdicts. The slowest may have none, since it loses its access when the contract closes."""
    logs = [network.home / f"{name}.log" for name in network.nodes if name != WORKER]
    return [record for log in logs for record in events(log, "claim judged") if record["status"] != "unavailable"]


def earned_micro_cyx(network):
    """Return what the escrow has paid the worker, by the chain's own record."""
    return trio.run(balances, network._running_network, bytes(32))[WORKER]["earned_micro_cyx"]


def test_an_honest_worker_is_paid_for_steps_on_a_fitted_batch(gpu_processes, labels):
    gpu_processes(**T4)
    with gpu_network(JURORS_MIN, "avx2") as network:
        result = finetune(network, labels)
        assert result.returncode == 0, result.stderr
        job = json.loads(result.stdout)
        curves = json.loads(in_process(network.home, "job", "metrics", job["job_id"], "--json").stdout)["curves"]
        losses = curves["loss"]["values"]
        assert len(losses) == STEPS and losses[-1] < 1e-4
        assert sum(loss < 1e-3 for loss in losses) > STEPS / 2

        assert {verdict["status"] for verdict in verdicts(network)} == {"valid"}
        assert len(job["verified_by"]) >= majority(JURORS_MIN)
        assert job["outcome"] == "completed" and verify_receipt(json.loads(Path(job["receipt"]).read_text()))
        assert earned_micro_cyx(network) >= job["paid"]["worker"] > 0


def test_the_jury_refuses_the_same_job_with_half_of_each_batch_left_out(gpu_processes, labels):
    gpu_processes(**T4, skips_half_batch=True)
    with gpu_network(JURORS_MIN, "avx2") as network:
        result = finetune(network, labels)
        assert result.returncode != 0 and not any(labels.with_name("adapter").glob("adapter_*"))
        refusals = verdicts(network)
        assert len(refusals) >= majority(JURORS_MIN), result.stderr
        assert all(verdict["status"] == "invalid" and "differs" in verdict["cause"] for verdict in refusals), refusals
        assert earned_micro_cyx(network) == 0
