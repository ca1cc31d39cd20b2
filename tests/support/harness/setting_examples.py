"""Holds a value other than the default for every setting, and writes settings as flags and as a file."""

import json
from pathlib import Path

from cyxnode.protocol.units import base58
from support.models.tiny_model import TEMPLATE

NODES = [base58(bytes([number]) * 32) for number in (7, 8)]
EXAMPLES = {
    "validation": 0.5,
    "epochs": 4,
    "max_steps": 5,
    "batch_size": 2,
    "accumulation": 2,
    "learning_rate": 0.005,
    "schedule": "cosine",
    "warmup": 0.25,
    "warmup_from_zero": True,
    "lr_scheduler_type": "polynomial",
    "lr_scheduler_kwargs": {"power": 2.5},
    "scheduler_interval": "epoch",
    "optimizer": "sgd",
    "weight_decay": 0.0375,
    "betas": [0.8, 0.95],
    "eps": 1e-6,
    "momentum": 0.9,
    "dampening": 0.5,
    "nesterov": True,
    "clip": 0.5,
    "stop_on_dead_gradient": False,
    "seed": 7654321,
    "precision": "bf16",
    "metrics": ["perplexity"],
    "eval_steps": 1,
    "save_steps": "epoch",
    "best": True,
    "gpus": 2,
    "output": "results",
    "tensorboard": "logs",
    "pin": True,
    "budget": 50,
    "max_cost": 70.5,
    "instalment": "10m",
    "value_of_time": 0.00001,
    "memory_mb": 3_000,
    "region": "eu",
    "required_device": "cpu",
    "min_jurors": 2,
    "no_jury": True,
    "patience": 2,
    "run_name": "2027",
    "nodes": 2,
    "rounds": 1,
    "report_to": ["none"],
    "replace_after": 45,
    "wait": "2h",
    "node": NODES,
    "model": "me/other",
    "data": "other.jsonl",
    "columns": ["prompt=prompt", "rejected=answer"],
    "skip_invalid": True,
    "system": 'Answer briefly, in "English".',
    "target_markers": "class",
    "hold_out": True,
    "revision": "v2",
    "chat_template": "Chat:\n" + TEMPLATE,
    "upload_base": True,
    "max_length": 9,
    "trim_padding": False,
    "adapter": "start",
    "rank": 2,
    "alpha": 5,
    "dropout": 0.1,
    "target_modules": ["q_proj", "v_proj"],
    "quantize": "nf4",
    "objective": "dpo",
    "beta": 0.3,
    "target": "b",
    "inputs": ["b", "a"],
    "auto_preprocess": True,
    "categorical": ["a"],
    "size": [2, 3],
    "loss": "mae",
    "job": "other.py",
    "script_args": ["four", "rows"],
    "tokenizer": "tokenizer",
    "drawn_epochs": 1,
    "model_definition": '{"version":1}',
    "dataset_uri": "other.csv",
}
_REQUIRES = {
    "warmup_from_zero": ("warmup",),
    "lr_scheduler_kwargs": ("lr_scheduler_type",),
    "scheduler_interval": ("lr_scheduler_type",),
    "momentum": ("optimizer",),
    "dampening": ("optimizer", "momentum"),
    "nesterov": ("optimizer", "momentum"),
    "rounds": ("nodes",),
}


def examples(*names):
    return {name: EXAMPLES[name] for name in names}


def context_of(name):
    """Return the settings without which the setting `name` has no meaning."""
    return examples(*_REQUIRES.get(name, ()))


def as_flags(settings, arguments=()):
    """Return the command line that a user would type. A chat template is written to the working directory."""
    words = [str(settings[name]) for name in arguments]
    for name, value in settings.items():
        flag = "--" + name.replace("_", "-")
        if name in arguments:
            continue
        if name == "chat_template":
            Path("chat.jinja").write_text(value)
            words += [flag, "chat.jinja"]
        elif isinstance(value, bool):
            words.append(flag if value else f"--no-{flag[2:]}")
        elif name in ("node", "report_to"):
            words += [f"{flag}={item}" for item in value]
        elif isinstance(value, list):
            words += [flag, ",".join(map(str, value))]
        elif isinstance(value, float):
            words += [flag, f"{value:.12f}".rstrip("0")]
        else:
            words += [flag, json.dumps(value) if isinstance(value, dict) else str(value)]
    return words


def as_config(settings):
    """Write the settings to `run.toml` in the working directory, and return the flag that names it."""
    entries = {}
    for name, value in settings.items():
        entries |= {f"{name}.{key}": item for key, item in value.items()} if isinstance(value, dict) else {name: value}
    Path("run.toml").write_text("".join(f"{name} = {json.dumps(value)}\n" for name, value in entries.items()))
    return ["--config", "run.toml"]
