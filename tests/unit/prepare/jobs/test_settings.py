"""Every name that a user gives is used in its own meaning, refused, or warned of."""

import re
from pathlib import Path

import pytest
from torch import nn

import cyxnode
from cyxnode.prepare.jobs.aliases import SYNONYMS, UNSUPPORTED
from cyxnode.prepare.jobs.job import prepare
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.jobs.settings import JOB_NAMES, RECIPE_NAMES
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_from_settings

HEAD = "import torch, cyxnode\nfrom torch import nn, optim\nmodel, data = nn.Linear(4, 1), None\n"
SGD = "optimizer = optim.SGD(model.parameters(), lr=LR / 2)"


@pytest.fixture
def read(tmp_path):
    def job_and_terms(source):
        (tmp_path / "job.py").write_text(HEAD + source.replace("; ", "\n"))
        return read_job(tmp_path / "job.py")

    return job_and_terms


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("num_train_epochs = 5.0", {"epochs": 5}),
        ("per_device_train_batch_size = 4", {"batch_size": 4}),
        ("gradient_accumulation_steps = 4", {"accumulation": 4}),
        ("max_grad_norm = 1.0", {"clip": 1.0}),
        ("max_grad_norm = 0; max_steps = -1; fp16 = False; bf16 = False", {"clip": None, "max_steps": None}),
        ("warmup_steps = 10; warmup_ratio = 0", {"warmup": 10, "warmup_from_zero": True}),
        ("lr_scheduler_type = 'cosine'", {"schedule": "cosine"}),
        ("eval_dataset = 'digits'", {"validation": "digits"}),
        ("adam_beta1 = 0.8; optim = 'adamw_torch'; bf16 = True", {"betas": (0.8, 0.999), "precision": "bf16"}),
        ("EPOCHS = 5; LEARNING_RATE = 0.1; BUDGET = 2", {"epochs": 5, "learning_rate": 0.1, "budget": 2_000_000}),
        ("EPOCHS = 5; LR = 0.1; str((EPOCHS, LR))", {"epochs": 5, "learning_rate": 0.1}),
        ("EPOCHS = 5; epochs = 2 * EPOCHS", {"epochs": 10}),
        ("lr = 0.1; learning_rate = 0.1", {"learning_rate": 0.1}),
        ("recipe = cyxnode.Recipe(epochs=3); seed = 4", {"epochs": 3, "seed": 4}),
        ("eval_strategy = 'steps'; eval_steps = 5; save_strategy = 'steps'", {"eval_steps": 5, "save_steps": 500}),
        ("save_strategy = 'epoch'; load_best_model_at_end = True", {"save_steps": "epoch", "best": True}),
        ("eval_strategy = 'no'; save_strategy = 'no'", {"validation": 0, "save_steps": None}),
        ("best = True; metric_for_best_model = 'eval_loss'; greater_is_better = False", {"best": True}),
        # variables of the file's own
        ("best = 1.0; str(best)", {"best": False}),
        ("MOMENTUM = 0.3; eps = 0.1; nn.BatchNorm1d(4, eps, MOMENTUM)", {"momentum": 0.0, "eps": 1e-8}),
        ("size = 4; inputs = torch.ones(size); model(inputs)", {"size": None, "inputs": None}),
        ("scheduler = {}; loss = lambda model, batch: scheduler", {"scheduler": None}),
        (f"LR = 0.1; {SGD}", {"learning_rate": 1e-3}),
        ("DEVICE = 'cpu'; model.to(DEVICE); _note = 1", {"device": ""}),
    ],
)
def test_a_job_files_settings_are_read(read, source, expected):
    job, terms = read(source)
    for name, value in expected.items():
        (holder,) = (one for one in (job, job.recipe, terms) if hasattr(one, name))
        assert getattr(holder, name) == value


def test_objects_under_short_names(read):
    job, _ = read("opt = optim.SGD(model.parameters()); lr_scheduler = optim.lr_scheduler.StepLR(opt, 1)")
    assert job.recipe.scheduler.optimizer is job.recipe.optimizer


def test_the_only_optimizer_and_scheduler_apply_under_any_name(read):
    job, _ = read(
        "allow_local_training = True; warm = optim.SGD(model.parameters()); warm.step(); "
        "adam = optim.Adam(model.parameters(), 0.25); first = optim.lr_scheduler.LinearLR(adam); "
        "both = optim.lr_scheduler.ChainedScheduler([first, optim.lr_scheduler.StepLR(adam, 1)])"
    )
    assert job.recipe.optimizer.defaults["lr"] == 0.25
    assert type(job.recipe.scheduler).__name__ == "ChainedScheduler"


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("epochs = 2; num_train_epochs = 3", "num_train_epochs: conflicts with epochs"),
        ("eval_strategy = 'epoch'; eval_steps = 5", "eval_strategy: conflicts with eval_steps"),
        ("eval_strategy = 'steps'", "eval_strategy: .* eval_steps is not given"),
        ("save_strategy = 'best'", "save_strategy: 'best' is unknown"),
        ("save_strategy = 'no'; load_best_model_at_end = True", "save_strategy: .* no best checkpoint"),
        ("metric_for_best_model = 'accuracy'", "metric_for_best_model: 'accuracy' is not supported"),
        ("save_total_limit = 2", "save_total_limit: is not supported"),
        ("epochs = 1; EPOCHS = 3", "EPOCHS: conflicts with epochs"),
        ("warmup_steps = 2; warmup_ratio = 0.1", "warmup_ratio: conflicts with warmup_steps"),
        ("betas = 0.9, 0.99; adam_beta2 = 0.95", "adam_beta2: conflicts with betas"),
        ("bf16 = True; precision = 'float32'", "precision: conflicts with bf16"),
        ("schedule = 'linear'; lr_scheduler_type = 'cosine'", "lr_scheduler_type: conflicts with schedule"),
        ("recipe = cyxnode.Recipe(epochs=3); epochs = 4", "epochs: conflicts with recipe"),
        ("warmup_steps = 2; lr_scheduler_type = 'constant'", "constant_with_warmup"),
        ("num_train_epochs = 0.5", "give max_steps"),
        ("optim = 'adafactor'", "optim: 'adafactor' is not supported"),
        ("fp16 = True", "fp16: is not supported .fix: give bf16=True"),
        ("ignore_index = 0", "CrossEntropyLoss"),
        ("EPOCH = 10", "EPOCH: has no effect in a job file .fix: rename it to epochs"),
        ("loss_func = nn.L1Loss()", "loss_func: has no effect in a job file"),
        ("a = optim.Adam(model.parameters()); b = optim.SGD(model.parameters())", "b: is a second optimizer"),
        ("optimizer = 'sgd'; adam = optim.Adam(model.parameters())", "adam: is a second optimizer"),
        ("adam = optim.Adam(nn.Linear(1, 1).parameters())", "adam: does not belong to the job's model"),
        ("args = type('TrainingArguments', (), {'__module__': 'transformers.a'})()", "args: is a TrainingArguments"),
    ],
)
def test_invalid_settings_in_a_job_file_are_refused(read, source, message):
    with pytest.raises(LocalError, match=message):
        read(source)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("logging_steps = 10", "nothing reads logging_steps"),
        ("config = {'depth': 3}", "nothing reads config"),
    ],
)
def test_any_other_name_that_nothing_reads_gets_a_warning(read, source, message):
    with pytest.warns(UserWarning, match=message):
        read(source)


@pytest.mark.parametrize(
    ("names", "message"),
    [
        ({"epochs": 1, "num_train_epochs": 3}, "num_train_epochs: conflicts with epochs"),
        ({"learning_rate": 1e-3, "lr": 0.1}, "lr: conflicts with learning_rate"),
        ({"batch_size": 32, "per_device_train_batch_size": 4}, "conflicts with batch_size"),
        ({"num_train_epochs": 0}, "epochs: 0 is not allowed"),
        ({"weight_decai": 0.1}, "weight_decai: is not a training setting .fix: rename it to weight_decay"),
        ({"output_dir": "out"}, "output_dir: is not a training setting"),
    ],
)
def test_train_takes_the_same_names(names, message):
    with pytest.raises(LocalError, match=message):
        cyxnode.train(nn.Sequential(nn.Flatten(), nn.Linear(64, 10)), "digits", **names)


def test_advice_and_aliases_name_settings_that_exist():
    assert set(SYNONYMS.values()) <= JOB_NAMES | RECIPE_NAMES
    for advice in UNSUPPORTED.values():
        for name in re.findall(r"give (\w+)=", advice):
            assert name in JOB_NAMES | RECIPE_NAMES | SYNONYMS.keys()
    assert job_from_settings({"model": 1, "train_dataset": 2}).data == 2


@pytest.mark.parametrize("blocks", [1, 2])
def test_the_examples_of_the_docs(tmp_path, blocks):
    page = (Path(__file__).parents[4] / "docs/reference/training.md").read_text()
    first, second = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    source = first if blocks == 1 else first.partition("scheduler =")[0] + second
    (tmp_path / "job.py").write_text(source)
    order = prepare(read_job(tmp_path / "job.py")[0]).order
    assert (order.steps, bool(order.optimizer_table)) == (200, True)
