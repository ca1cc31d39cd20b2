"""Several values for a setting make a sweep, and every setting that takes a list of its own keeps its meaning."""

import click
import pytest
from click.testing import CliRunner

from cyxnode.cli.options.spec import spec_options
from cyxnode.prepare.limits import SWEEP_RUNS_MAX
from cyxnode.prepare.spec import FinetuneSpec, TrainSpec
from cyxnode.prepare.spec.grid import combinations
from cyxnode.protocol.errors import LocalError


def runs_of(flags, kind=FinetuneSpec):
    """Return the given settings of each run of a command line, without its arguments."""
    runs = []

    @click.command()
    @spec_options(kind)
    def command(spec, grid):
        runs.extend(spec.updated({**swept, **dict.fromkeys(arguments)}).given() for swept in grid)

    arguments = ["model", "data"] if kind is FinetuneSpec else ["job"]
    result = CliRunner().invoke(command, [*arguments, *flags.split()], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return runs


def test_each_combination_is_a_run_and_the_last_setting_changes_fastest():
    assert combinations(FinetuneSpec, {"lr": [1e-4, 3e-4], "epochs": 2, "rank": (8, 16)}) == [
        {"lr": 1e-4, "rank": 8},
        {"lr": 1e-4, "rank": 16},
        {"lr": 3e-4, "rank": 8},
        {"lr": 3e-4, "rank": 16},
    ]


@pytest.mark.parametrize(
    ("flags", "runs"),
    [
        ("--lr 1e-4,3e-4", [{"learning_rate": 1e-4}, {"learning_rate": 3e-4}]),
        ("--seed 0,1 --epochs 2", [{"seed": 0, "epochs": 2}, {"seed": 1, "epochs": 2}]),
        ("--lora-r 4,8", [{"rank": 4}, {"rank": 8}]),
        ("--optimizer SGD,adamw", [{"optimizer": "sgd"}, {"optimizer": "adamw"}]),
        ("--eval-steps 5,epoch", [{"eval_steps": 5}, {"eval_steps": "epoch"}]),
        ("--patience 1,2", [{"patience": 1}, {"patience": 2}]),
        ("--warmup-ratio 0.1,0", [{"warmup": 0.1, "warmup_from_zero": True}, {}]),
        ("--lr 1e-4", [{"learning_rate": 1e-4}]),
        ("--target-modules q,v", [{"target_modules": ["q", "v"]}]),
        ("--betas 0.8,0.9", [{"betas": [0.8, 0.9]}]),
        ("--run-name a,b --validation a,b.jsonl", [{"run_name": "a,b", "validation": "a,b.jsonl"}]),
    ],
)
def test_a_comma_separates_the_runs_only_where_it_has_no_other_meaning(flags, runs):
    assert runs_of(flags) == runs


def test_the_size_of_an_image_stays_a_pair():
    assert runs_of("--size 8,16", TrainSpec) == [{"size": [8, 16]}]


def test_a_settings_file_has_lists_and_a_flag_replaces_one(tmp_path):
    (config := tmp_path / "run.toml").write_text("[training]\nlr = [0.1, 0.2]\nbetas = [0.8, 0.9]\n")
    assert [run["learning_rate"] for run in runs_of(f"--config {config}")] == [0.1, 0.2]
    assert runs_of(f"--config {config} --learning-rate 0.3") == [{"learning_rate": 0.3, "betas": [0.8, 0.9]}]


@pytest.mark.parametrize(
    ("flags", "field", "text"),
    [
        ("--lr 1e-4,fast", "learning_rate", "'fast' is not allowed"),
        ("--epochs 1,2.5", "epochs", "2.5 is not allowed"),
        ("--lr 1e-4,", "learning_rate", "lacks a value"),
        ("--lr 1e-4,0.0001", "learning_rate", "twice"),
        ("--weight-decay 0,01", "weight_decay", "decimal point"),
        ("--warmup 1,000", "warmup", "decimal point"),
        ("--max-length 64,128", "max_length", "cannot be swept"),
        ("--gpus 1,2", "gpus", "cannot be swept"),
        ("--nodes 1,2", "nodes", "cannot be swept"),
        ("--beta 0.1,0.2", "beta", "changes the validation loss"),
        ("--max-cost 1,5", "max_cost", ""),
        (
            "--seed 1,2,3 --rank 1,2,3,4,5,6,7,8,9,10,11",
            "rank, seed",
            f"33 runs, and a sweep may have {SWEEP_RUNS_MAX}",
        ),
    ],
)
def test_a_wrong_sweep_is_refused_with_its_field(flags, field, text):
    with pytest.raises(LocalError) as refusal:
        runs_of(flags)
    assert (refusal.value.field, text in str(refusal.value), bool(refusal.value.fix)) == (field, True, True)
