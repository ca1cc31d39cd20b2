"""`cyxnode finetune`, `cyxnode.finetune` and `cyxnode.train` on a local network of real processes, paid and judged."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import torch
from torch.utils.data import DataLoader, WeightedRandomSampler

import cyxnode
from cyxnode.client.requester.job_index import open_job_index
from cyxnode.protocol.errors import TransientError
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.limits.data import WHOLE_MAX_BYTES
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.commands import EXAMPLES, HANG_S, environment, in_process, job_file, started
from support.training.data_jobs import RATE, plain_loop

peft = pytest.importorskip("peft", reason="NO PEFT HERE: python -m cyxnode.install --extras finetune")
pytestmark = pytest.mark.long
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"


@pytest.fixture(scope="module")
def network():
    with cyxnode.local_network(nodes=2) as started:
        yield started


@pytest.mark.soak
def test_smollm2_learns_in_nf4_and_has_the_reported_loss_in_peft(network, tmp_path):
    from transformers import AutoModelForCausalLM, AutoTokenizer, BitsAndBytesConfig

    from cyxnode.prepare.jobs.hub_index import read_index
    from cyxnode.prepare.jobs.job import load_named

    try:
        read_index(SMOLLM2)
    except TransientError as error:
        pytest.skip(f"NO HUB HERE: {error}")
    data = tmp_path / "chats.jsonl"
    adapter = tmp_path / "adapter"
    data.write_text("\n".join((EXAMPLES / "lora.jsonl").read_text().splitlines()[:2]))
    options = f"--rank 2 --epochs 4 --lr 0.002 --max-cost 100 --rpc {network.rpc} --faucet --json --output {adapter}"
    options += f" --quantize nf4 --validation {data}"
    result = in_process(network.home, "finetune", SMOLLM2, str(data), *options.split())
    assert result.returncode == 0, result.stderr
    job = json.loads(result.stdout)
    assert (job["outcome"], job["adapter"], len(job["verified_by"])) == ("completed", str(adapter), 1)
    assert job["paid"]["worker"] > 0 and verify_receipt(json.loads(Path(job["receipt"]).read_text()))

    columns = load_named(data, tokenizer=AutoTokenizer.from_pretrained(SMOLLM2))
    batch = {name: torch.tensor(column) for name, column in columns.items()}
    nf4 = BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_quant_type="nf4")
    base = AutoModelForCausalLM.from_pretrained(SMOLLM2, dtype=torch.float32, quantization_config=nf4)
    with torch.no_grad():  # in training mode, or bitsandbytes computes in bf16 on some CPUs
        before = float(base.train()(**batch).loss)
        after = float(peft.PeftModel.from_pretrained(base, adapter).train()(**batch).loss)
    assert job["final_metrics"]["loss"] == pytest.approx(after, abs=1e-4) and after < 0.7 * before


def test_a_folder_is_fine_tuned_from_python(network, tmp_path):
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
    from transformers import AutoModelForCausalLM

    folder = save_tiny_model(tmp_path / "tiny")
    chats = list(map(json.loads, conversations(10).splitlines()))
    settings = {"validation": 0.2, "num_train_epochs": 2, "learning_rate": 0.01, "dropout": 0.1}
    estimate = cyxnode.estimate(folder, chats, **settings)
    run = cyxnode.finetune(folder, chats, report_to="tensorboard", tensorboard=tmp_path / "curves", **settings)
    assert 0 < estimate.price_low_micro_cyx <= run.cost_micro_cyx and estimate.duration_low_s
    curve = EventAccumulator(str(tmp_path / "curves")).Reload().Scalars("eval/loss")
    assert (curve[-1].step, curve[-1].value) == (4, pytest.approx(run.metrics[-1]["validation_loss"]))
    assert run.outcome == "completed" and run.metrics[-1]["step"] == 4 and "validation_loss" in run.metrics[-1]
    tokens = torch.arange(8)[None]
    base = AutoModelForCausalLM.from_pretrained(folder)
    before = base(tokens).logits
    after = peft.PeftModel.from_pretrained(base, run.adapter)(tokens).logits
    with run.trained() as model:
        assert torch.equal(after, model.eval()(tokens).logits) and not torch.allclose(after, before, atol=1e-3)


@pytest.mark.parametrize("detach", [False, True])
def test_the_best_checkpoint_is_the_adapter_and_has_the_reported_loss(network, tmp_path, detach):
    from transformers import AutoModelForCausalLM

    from cyxnode.prepare.jobs.job import load_named

    folder = save_tiny_model(tmp_path / "tiny")
    data = tmp_path / "chats.jsonl"
    adapter = tmp_path / "adapter"
    data.write_bytes(conversations(4))
    (held_out := tmp_path / "held_out.jsonl").write_text('{"prompt": "Say 1", "completion": "2 or QRS"}')
    options = f"--rank 2 --lr 0.05 --max-steps 7 --validation {held_out} --eval-steps 1 --save-steps 2 --best"
    options += f" --rpc {network.rpc} --faucet --json --output {adapter}" + " --detach" * detach
    command_result = in_process(network.home, "finetune", str(folder), str(data), *options.split())
    assert command_result.returncode == 0, command_result.stderr
    assert any(adapter.glob("adapter_*")) != detach, "only `job result` writes the adapter of a detached job"
    ordered = json.loads(command_result.stdout)
    again = in_process(network.home, "job", "result", ordered["job_id"], "--rpc", network.rpc, "--json")
    job = json.loads(again.stdout)
    assert all(f"step {step}: validation loss" in (again if detach else command_result).stderr for step in range(1, 8))
    assert job["adapter"] == str(adapter) and "warning:" not in again.stderr
    batch = {name: torch.tensor(column) for name, column in load_named(held_out, tokenizer=str(folder)).items()}

    def loss_of(path):
        return peft.PeftModel.from_pretrained(AutoModelForCausalLM.from_pretrained(folder), path)(**batch).loss.item()

    losses = {step: loss_of(adapter / f"checkpoint-{step}") for step in (2, 4, 6, 7)}
    assert job["best_step"] == min(losses, key=losses.get) != 7 and loss_of(adapter) == min(losses.values())
    assert detach or ordered["training_metrics"]["final_loss"] == pytest.approx(min(losses.values()), abs=1e-5)
    curves = json.loads(in_process(network.home, "job", "metrics", job["job_id"], "--json").stdout)["curves"]
    assert curves["validation_loss"]["steps"] == [0, *curves["loss"]["steps"]] == list(range(8))
    initial_loss = AutoModelForCausalLM.from_pretrained(folder)(**batch).loss.item()
    assert job["start_comparison"]["initial_loss"] == pytest.approx(initial_loss, abs=1e-5)
    assert peft.PeftConfig.from_pretrained(adapter).r == 2
    assert "learning_rate = 0.05" in (adapter / "run.toml").read_text()
    if detach:
        rerun_options = ("--lr", "0.01", "--rpc", network.rpc, "--json")
        rerun = json.loads(in_process(network.home, "job", "rerun", job["job_id"], *rerun_options).stdout)
        first, second = (
            json.loads(in_process(network.home, "job", "status", run["job_id"], "--json").stdout)["settings"]
            for run in (job, rerun)
        )
        assert second.items() >= (first | {"learning_rate": 0.01}).items() and rerun["adapter"] != str(adapter)
    else:
        check_audit(network, job, data)


def test_a_repeated_run_writes_its_adapter_without_loading_pytorch(network, tmp_path):
    def loaded_libraries(*arguments):
        program = (
            "import atexit, sys; from cyxnode.cli.main import main; "
            "atexit.register(lambda: print(sorted(sys.modules.keys() & {'torch', 'transformers'}))); main()"
        )
        command = [sys.executable, "-c", program, *arguments, "--rpc", network.rpc, "--faucet", "--json"]
        process = subprocess.run(command, env=environment(network.home), capture_output=True, text=True)
        assert process.returncode == 0, process.stderr
        job, libraries = process.stdout.splitlines()
        weights.append(Path(json.loads(job)["adapter"], "adapter_model.safetensors").read_bytes())
        return libraries

    weights = []
    (data := tmp_path / "chats.jsonl").write_bytes(conversations(8))
    finetune = ("finetune", str(save_tiny_model(tmp_path / "tiny", layers=1)), str(data), "--validation", "0.25")
    assert loaded_libraries(*finetune, "--run-name", "cached") == "['torch', 'transformers']"
    assert loaded_libraries("job", "rerun", "cached", "--lr", "0.01") == loaded_libraries(*finetune) == "[]"
    assert weights[0] == weights[2] != weights[1]


def check_audit(network, job, data):
    """Audit a fine-tuning whose stored inputs have expired, and then with a false loss in its record."""

    def audit(job_id, *options):
        return in_process(network.home, "job", "audit", job_id, "--rerun", "--rpc", network.rpc, *options)

    def original_files():
        return {path: path.stat().st_mtime_ns for path in Path(job["adapter"]).rglob("*")}

    files = original_files()
    for store in (network.home / "requester").glob("data*"):
        shutil.rmtree(store)
    data.write_bytes(conversations(5))
    assert f"{data} has changed" in audit(job["job_id"]).stderr
    data.write_bytes(conversations(4))
    estimate = audit(job["job_id"], "--estimate", "--json")
    assert "note: an audit does not find a false step" in estimate.stderr and json.loads(estimate.stdout)
    result = audit(job["job_id"], "--json")
    assert result.returncode == 0, result.stderr
    assert "note: an audit does not find a false step" in result.stderr
    report = json.loads(result.stdout)
    assert len(report["not_excluded"]) == 1
    assert (report["verdict"], report["steps"], report["losses_compared"]) == ("identical", 7, 7)
    assert report["workers"] != report["rerun_workers"] and "adapter" in report["rerun_files"]
    assert original_files() == files
    assert "have already worked on it" in audit(report["rerun_id"], "--node", *report["workers"]).stderr

    with open_job_index(network.home, "requester") as job_index:
        job_index.record(job_index.find(job["job_id"])).add_losses({5: 0.25})
    result = audit(job["job_id"])
    assert result.returncode == 10 and f"rerun         {report['rerun_id']}" in result.stdout
    assert "step 5: loss 0.25, and" in result.stdout and "blames nobody" in result.stdout
    Path(job["weights"]).write_bytes(b"damaged")
    assert "has changed since it was delivered" in audit(job["job_id"]).stderr


@pytest.mark.filterwarnings("ignore:.*also trained on")
def test_a_module_comes_back_from_python_with_its_best_weights(network):
    from safetensors.torch import load_file

    x = torch.randn(32, 4, generator=torch.Generator().manual_seed(1))
    model = torch.nn.Linear(4, 2)
    held_out = (x, (x[:, 0] < 0).long())  # it only gets worse there
    run = cyxnode.train(
        model, (x, (x[:, 0] > 0).long()), validation=held_out, batch_size=8, epochs=2, lr=0.1, eval_steps=3, best=True
    )
    assert [row["step"] for row in run.metrics if "validation_loss" in row] == list(run.checkpoints) == [3, 6, 8]
    assert run.worse_than_start and run.settings["learning_rate"] == 0.1
    assert torch.equal(run.load_into(model).weight, load_file(run.checkpoints[3])["weight"])
    loss = torch.nn.functional.cross_entropy(model(x), held_out[1]).item()
    assert (run.final_metrics["best_step"], run.final_metrics["final_loss"]) == (3, pytest.approx(loss, abs=1e-5))


class MeanOverTime(torch.nn.Linear):
    def forward(self, x):
        return super().forward(x.mean(1))


def pad_and_add_noise(examples):
    x = torch.nn.utils.rnn.pad_sequence([x for x, _ in examples], batch_first=True)
    return (x + torch.randn_like(x)) / 50, torch.tensor([y for _, y in examples])


def test_a_sampled_padded_and_augmented_loader_is_verified_and_gives_the_loops_weights(network):
    rows, features, epochs = 203, 4_096, 3
    assert epochs * rows * 3 * features * 4 > WHOLE_MAX_BYTES, "more data than a juror fetches whole"
    torch.manual_seed(0)
    examples = [(torch.randn(1 + row % 3, features), row % 2) for row in range(rows)]
    sampler = WeightedRandomSampler(torch.rand(rows), rows)
    loader = DataLoader(examples, 4, sampler=sampler, collate_fn=pad_and_add_noise)
    model = MeanOverTime(features, 2)
    torch.manual_seed(1)
    run = cyxnode.train(model, loader, epochs=epochs, optimizer="sgd", learning_rate=RATE, validation=0)
    assert run.outcome == "completed" and verify_receipt(run.receipt)
    signed = run.receipt["metrics"]
    assert signed["compute_time_ms"] > 0
    assert signed["final_metrics_micro"]["loss"] / 1e6 == run.final_metrics["final_loss"]
    torch.manual_seed(1)
    torch.testing.assert_close(run.state_dict(), dict(plain_loop(model, loader, epochs)))


def test_commands_estimate_report_curves_watch_and_cancel(network, tmp_path, monkeypatch):
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

    def run(*command):
        done = in_process(network.home, *command, "--rpc", network.rpc)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def curve(folder, name):
        return EventAccumulator(str(folder)).Reload().Scalars(name)

    train = ("submit", "train", str(job_file(tmp_path, epochs="2")), "--faucet", "--json")
    estimate = json.loads(run(*train, "--estimate"))
    summary = json.loads(run(*train, "--report-to", "tensorboard", "--output", str(tmp_path / "out")))
    assert 0 < estimate["price_low_micro_cyx"] <= summary["cost_micro_cyx"] and estimate["duration_low_s"]
    (folder,) = (tmp_path / "out/runs").iterdir()
    assert curve(folder, "eval/loss")[-1].value == pytest.approx(summary["training_metrics"]["final_loss"])

    train = ("submit", "train", str(job_file(tmp_path, epochs="1000", budget="100")), "--faucet", "--json", "--detach")
    job = json.loads(run(*train))["job_id"]
    watch = ("job", "watch", job, "--rpc", network.rpc, "--report-to", "tensorboard")
    monkeypatch.chdir(tmp_path)
    with started(network.home, *watch, log=tmp_path / "watch.log") as watching:
        assert any(b"loss" in line for line in watching.stdout)
        assert f"{job} is cancelled" in run("job", "cancel", job)
        watching.communicate(timeout=HANG_S)
    assert watching.returncode == 0
    assert curve(*(tmp_path / "runs").iterdir(), "train/loss")
