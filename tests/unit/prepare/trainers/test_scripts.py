"""An unchanged script waits in `trainer.train()`, and continues only with the weights of a complete job."""

from __future__ import annotations

import gc
import sys

import pytest
import torch
from safetensors.torch import save

from cyxnode.client.requester.result import Result
from cyxnode.client.training.trainers import continue_script
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.request import read_training
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.processes.commands import in_process
from support.training.data_jobs import node_result
from support.training.trainer_jobs import language_model

SCRIPT = """
from pathlib import Path
from transformers import Trainer
from support.training.trainer_jobs import bert_trainer

folder = Path(__file__).parent

def main():
    trainer = bert_trainer(folder / "output", save_strategy="epoch")
    try:
        result = trainer.train()
        print("steps:", result.global_step, trainer.state.log_history[-1]["eval_loss"])
    finally:
        trainer.save_model(folder / "final")

if __name__ == "__main__":
    main()
"""
ROWS = [{"step": 6, "epoch": 1, "loss": 0.5, "validation_loss": 0.25}]


def write_script(folder, source=SCRIPT):
    path = folder / "script.py"
    path.write_text(source)
    return path


def test_a_script_neither_trains_nor_saves_locally(tmp_path) -> None:
    from transformers import Trainer

    before = Trainer.train, Trainer.__init__, sys.modules["__main__"], list(sys.argv)
    assert read_job(write_script(tmp_path))[0].recipe.max_steps == 6
    gc.collect()
    assert list(tmp_path.rglob("*.safetensors")) == []
    assert (Trainer.train, Trainer.__init__, sys.modules["__main__"], sys.argv) == before


@pytest.mark.slow
def test_a_script_continues_only_with_a_complete_result(tmp_path, capsys) -> None:
    from transformers import AutoModelForSequenceClassification

    prepared, _ = read_training(write_script(tmp_path, SCRIPT + "    main()\n"))
    weights, _ = node_result(prepared)
    for outcome, reason in ((Outcome.CANCELLED, "cancelled"), (Outcome.FAILED, "step 2 is dead")):
        continue_script(prepared, Result("job", outcome, reason, 1, save(weights), (), None), ROWS)
    assert list(tmp_path.rglob("*.safetensors")) == []

    stopped_early = Result("job", Outcome.STOPPED_EARLY, "no gain", 1, save(weights), (), None)
    with pytest.raises(LocalError, match="trains more than once"):
        continue_script(prepared, stopped_early, ROWS)
    assert "steps: 6 0.25" in capsys.readouterr().err
    for name in ("output", "final"):
        loaded = AutoModelForSequenceClassification.from_pretrained(tmp_path / name)
        torch.testing.assert_close(loaded.state_dict(), weights, rtol=0, atol=0)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("train()", "train(resume_from_checkpoint=True)", "resume_from_checkpoint"),
        ('"output",', '"output", type("Own", (Trainer,), {"train": Trainer.save_model}),', "Own.train: overrides"),
    ],
)
def test_a_refused_script_saves_nothing(tmp_path, old, new, message) -> None:
    with pytest.raises(LocalError, match=message):
        read_job(write_script(tmp_path, SCRIPT.replace(old, new)))
    assert list(tmp_path.rglob("*.safetensors")) == []


def test_a_missing_library_of_a_script_gets_its_install_command(tmp_path, monkeypatch) -> None:
    monkeypatch.setitem(sys.modules, "trl", None)
    with pytest.raises(LocalError, match=r"ModuleNotFoundError.*pip install trl=="):
        read_job(write_script(tmp_path, "import trl"))


def test_a_script_for_a_gpu_is_read_without_one(tmp_path) -> None:
    source = SCRIPT.replace('save_strategy="epoch"', "use_cpu=False, bf16=True, tf32=True")
    assert read_job(write_script(tmp_path, source))[0].recipe.precision == "bf16"


@pytest.mark.slow
@pytest.mark.parametrize(
    "loading",
    [
        "model = LlamaForCausalLM.from_pretrained(folder, _attn_implementation='flash_attention_2')",
        "model = LlamaForCausalLM.from_pretrained(folder, use_flash_attention_2=True)",
        "model = Auto.from_pretrained(folder, _attn_implementation='flash_attention_3')",
        "model = Auto.from_config(language_model().config, attn_implementation='flash_attention_2')",
        "model = language_model(); model.set_attn_implementation('flash_attention_2')",
        "model = language_model(); model.config._attn_implementation = 'flash_attention_2'",
    ],
)
def test_each_way_to_ask_for_flash_attention_is_replaced(tmp_path, capsys, loading) -> None:
    language_model().save_pretrained(tmp_path)
    imports = "from transformers import AutoModelForCausalLM as Auto, LlamaForCausalLM\n"
    imports += "from support.training.trainer_jobs import language_model\n"
    source = SCRIPT.replace("def main():", f"def main():\n    {loading}")
    job, _ = read_job(
        write_script(tmp_path, imports + source.replace('save_strategy="epoch"', "parts={'model': model}"))
    )
    assert job.model.config._attn_implementation == "sdpa"
    assert "is replaced by the model's default attention" in capsys.readouterr().err + " ".join(job.data.notes)


def test_overrides_can_switch_off_what_the_trainer_sets(tmp_path) -> None:
    arguments = "bf16=True, max_grad_norm=1.0, warmup_steps=2"
    path = write_script(tmp_path, SCRIPT.replace('save_strategy="epoch"', arguments))
    job, _ = read_job(path, {"bf16": False, "max_grad_norm": 0, "warmup_steps": 0, "patience": 2})
    assert (job.recipe.precision, job.recipe.clip) == ("float32", None)
    assert job.recipe.scheduler.get_last_lr() == [0.01, 0.01]
    assert job.data.validation is not None


def test_a_file_that_is_both_a_job_and_a_trainers_script_is_refused(tmp_path) -> None:
    source = SCRIPT + "import torch\nmodel = torch.nn.Linear(1, 1)\ndata = 'digits'\n"
    with pytest.raises(LocalError, match="defines model and data, and also trains with a Trainer"):
        read_job(write_script(tmp_path, source))


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (["script.py", "--", "--lr", "a, b", "", "--", "--help"], ["--lr", "a, b", "", "--", "--help"]),
        (["--config", "run.toml", "--", "--lr", "1"], ["--lr", "1"]),
        (["--", "script.py"], []),
    ],
)
def test_a_script_gets_the_words_after_two_dashes(tmp_path, monkeypatch, words, expected) -> None:
    monkeypatch.chdir(tmp_path)
    write_script(tmp_path, "import sys\nsys.exit(str(sys.argv[1:]))")
    (tmp_path / "run.toml").write_text('job = "script.py"')
    assert f"SystemExit: {expected}" in in_process(tmp_path, "submit", "train", "--dry-run", *words).stderr


def test_a_scripts_limits_apply(tmp_path):
    path = write_script(tmp_path, f"MAX_COST = 5; node = 'anna'; str((MAX_COST, node))\n{SCRIPT}")
    terms = read_job(path, {"node": ["ben"]})[1]
    assert (terms.max_cost, terms.sellers.names) == (5_000_000, ("ben",))
    with pytest.raises(LocalError, match="max_cost: is not defined when the job is read"):
        read_job(write_script(tmp_path, f"{SCRIPT}max_cost = 5"))


@pytest.mark.slow
def test_the_extra_copy_of_the_model_replaces_no_file(tmp_path) -> None:
    prepared, _ = read_training(write_script(tmp_path))
    base = tmp_path / "output" / "model.safetensors"
    base.parent.mkdir(exist_ok=True)
    base.write_bytes(b"the base model")
    continue_script(prepared, Result("job", Outcome.COMPLETED, "", 1, save(node_result(prepared)[0]), (), None), ROWS)
    assert sorted(path.name for path in base.parent.iterdir()) == ["job", "model.safetensors"]
    assert base.read_bytes() == b"the base model"
    assert (base.parent / "job" / base.name).read_bytes() == (tmp_path / "final" / base.name).read_bytes()
