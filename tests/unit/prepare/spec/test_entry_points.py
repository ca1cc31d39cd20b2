"""Checks that every setting means the same in Python, in flags, in a settings file and over HTTP."""

import inspect
import json
from dataclasses import fields
from pathlib import Path
from unittest.mock import patch

import pytest

import cyxnode
from cyxnode.client.training.train import TrainOptions
from cyxnode.executor.optimizers.registry import OPTIMIZERS
from cyxnode.gateway.tuning.translation import spec_of_request
from cyxnode.prepare.finetuning.objectives import OBJECTIVES
from cyxnode.prepare.jobs.loss import LOSSES
from cyxnode.prepare.jobs.metrics import DATASET_METRICS, METRICS, PERPLEXITY
from cyxnode.prepare.spec import FinetuneSpec, GraphSpec, TrainSpec
from cyxnode.prepare.spec.aliases import TRANSLATED
from cyxnode.prepare.spec.graph_request import fields_of_tables, graph_spec
from support.harness.setting_examples import EXAMPLES, as_config, as_flags, context_of, examples
from support.processes.commands import in_process

TRAINER_VALUES = {
    "optim": "sgd",
    "bf16": True,
    "adam_beta1": 0.8,
    "adam_beta2": 0.9,
    "eval_strategy": "epoch",
    "evaluation_strategy": "epoch",
    "metric_for_best_model": "loss",
}


@pytest.fixture(autouse=True)
def _working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def spec_of_command(*words):
    """Run a command up to the point at which it would capture the job, and return its spec."""
    function = "finetune.submit_finetuning" if words[0] == "finetune" else "train.submit_job_file"
    with patch(f"cyxnode.cli.submit.{function}", return_value=0) as submit:
        process = in_process(Path.cwd(), *words)
    assert process.returncode == 0, process.stderr
    return submit.call_args.args[0]


def spec_of_finetune(**keywords):
    with (
        patch("cyxnode.client.training.finetune.check_finetuning", side_effect=InterruptedError) as check,
        pytest.raises(InterruptedError),
    ):
        cyxnode.finetune(**keywords)
    return check.call_args.args[0]


def example_of(kind, key):
    """Return complete settings with a value for `key`, which names a setting or an alias."""
    name = kind.synonyms().get(key, key)
    required = [name for name, setting in kind.settings().items() if setting.is_required]
    values = examples(*required) | context_of(name) | {key: TRAINER_VALUES.get(key, EXAMPLES[name])}
    for path_name in values.keys() & {"output", "output_dir", "tensorboard", "job"}:
        values[path_name] = str(Path(values[path_name]).absolute())
    if key not in TRANSLATED:
        assert kind.parse(values).given()[name] == kind(**{name: values[key]}).given()[name]
    return values


@pytest.mark.slow
@pytest.mark.parametrize("key", sorted(FinetuneSpec.names()))
def test_a_fine_tuning_has_the_same_spec_from_every_entry_point(key):
    values = example_of(FinetuneSpec, key)
    spec = FinetuneSpec.parse(json.loads(json.dumps(values)))
    assert spec_of_finetune(**values) == spec
    assert spec_of_command("finetune", *as_flags(values, ("model", "data"))) == spec
    assert spec_of_command("finetune", *as_config(values)) == spec
    body = {"model": values.pop("model"), "training_file": values.pop("data")}
    assert spec_of_request(body | values) == spec
    assert spec_of_request(body | {"hyperparameters": values}) == spec


@pytest.mark.slow
@pytest.mark.parametrize("key", TrainSpec.settings())
def test_submit_train_has_the_same_spec_from_flags_and_a_file(key):
    values = example_of(TrainSpec, key)
    assert spec_of_command("submit", "train", *as_flags(values, ("job",))) == TrainSpec(**values)
    assert spec_of_command("submit", "train", *as_config(values)) == TrainSpec(**values)


def test_a_graph_request_takes_every_setting_in_both_places():
    values = examples(*GraphSpec.settings())
    spec = GraphSpec(**values)
    body = {name: values.pop(name) for name in ("model_definition", "dataset_uri")}
    assert graph_spec(body | values) == graph_spec(body | {"hyperparameters": values}) == spec


def test_flags_override_the_file_and_the_file_overrides_the_home():
    Path("config.toml").write_text("[finetune]\nlr = 0.3\nseed = 3\nepochs = 3\n")
    file_values = {"model": "a/b", "data": "chats", "learning_rate": 0.2, "max_steps": 2, "r": 2, "best": True}
    config = as_config(file_values | {"quantize": "nf4", "per_device_train_batch_size": 4})
    spec = spec_of_command("finetune", "a/c", *config, "--rank=8", "--no-best", "--unset=quantize", "--gpus=2")
    assert spec == FinetuneSpec(
        model="a/c", data="chats", learning_rate=0.2, seed=3, max_steps=2, rank=8, best=False, gpus=2, batch_size=8
    )


def test_the_budget_of_an_order_in_tables_is_also_its_cost_limit():
    tables = {"kind": "train", "model": {"graph": "a.json"}, "data": {"source": "digits"}, "job": {"budget_cyx": "5"}}
    fields = fields_of_tables(tables)
    assert (fields["budget"], fields["max_cost"]) == ("5", "5")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("a/b data --lr 0.1 --learning-rate 0.2", "--lr: conflicts with --learning-rate"),
        ("a/b data --epochs 1 --num-train-epochs 2", "conflicts with epochs"),
        ("a/b data --unset rnk", "rename it to rank"),
        ("a/b data --node=", "is not allowed"),
        ("--config none.toml", "none.toml: No such file"),
        ("a/b", "DATA"),
    ],
)
def test_bad_flags_are_refused(tmp_path, flags, message):
    process = in_process(tmp_path, "finetune", *flags.split())
    (line,) = process.stderr.splitlines()
    assert process.returncode == 2
    assert message in line


@pytest.mark.parametrize(("function", "kind"), [(cyxnode.finetune, FinetuneSpec), (cyxnode.train, TrainSpec)])
def test_python_signatures_have_the_names_and_defaults_of_the_spec(function, kind):
    for name, parameter in inspect.signature(function).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY and name not in ("watch", "client"):
            expected = kind().value(name) if kind is FinetuneSpec else kind.settings()[name].default
            assert kind(**{name: parameter.default}) == kind(**{name: expected}), name


def test_train_declares_every_setting_and_no_other():
    keywords = {*inspect.signature(cyxnode.train).parameters, *TrainOptions.__annotations__}
    assert TrainSpec.settings().keys() - keywords == {"job", "script_args"}
    assert keywords - TrainSpec.names() - {*TrainSpec.python_names} == {"module", "watch", "client", "more"}
    # `tensorboard` goes straight to the reporters, and is not among the job's settings.
    for name, value in examples(*TrainSpec.settings().keys() - {"job", "script_args", "tensorboard"}).items():
        with (
            patch("cyxnode.client.training.train.resolve_aliases", side_effect=InterruptedError) as resolve,
            pytest.raises(InterruptedError),
        ):
            cyxnode.train(None, **{name: value})
        assert resolve.call_args.args[0].get(name) == value, f"{name} is declared, but does not reach the job"


def test_jobs_and_recipes_have_the_defaults_of_the_spec():
    for field in (*fields(cyxnode.Job), *fields(cyxnode.Recipe)):
        if field.name not in (*TrainSpec.python_names, "data", "explicit"):
            assert (field.default or None) == (TrainSpec.settings()[field.name].default or None), field.name


def test_the_spec_offers_what_the_modules_with_torch_implement():
    types = {name: setting.type for kind in (FinetuneSpec, TrainSpec) for name, setting in kind.settings().items()}
    assert set(types["objective"].choices) == OBJECTIVES.keys()
    assert set(types["loss"].choices) == LOSSES.keys()
    assert set(types["metrics"].choices) == {*METRICS, *DATASET_METRICS, PERPLEXITY}
    types |= dict(zip(("beta1", "beta2"), types["betas"].parts, strict=True))
    for optimizer in OPTIMIZERS.values():
        for name in optimizer.ranges.keys() - {"lr", "nesterov"}:
            number = types[optimizer.torch_names.get(name, name)]
            assert (number.low, number.high) == optimizer.ranges[name], name
