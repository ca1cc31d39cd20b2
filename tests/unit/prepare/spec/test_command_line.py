"""Tests that a written command gives the same spec after a real shell and the real parser have read it."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from cyxnode.cli.submit import finetune
from cyxnode.prepare.spec import FinetuneSpec, GraphSpec
from cyxnode.prepare.spec.command import command_of
from cyxnode.prepare.spec.graph_request import read_request
from support.harness.setting_examples import EXAMPLES, context_of

SETTINGS = {name: setting for name, setting in FinetuneSpec.settings().items() if not setting.is_local}
TEXTS = (
    "two words",
    "it's (1)",
    'a "b"',
    "$HOME",
    "`x`",
    "a;b&c",
    "%A%",
    "a!",
    "--rank",
    "~",
    "*",
    "a\\",
    "a\nb",
    "“ü”",
)
CASES = [
    *({name: EXAMPLES[name], **context_of(name)} for name in SETTINGS),
    *({name: not EXAMPLES[name]} for name, setting in SETTINGS.items() if setting.type.flag_type is bool),
    *({"run_name": text} for text in (*TEXTS, "")),
    {"chat_template": EXAMPLES["chat_template"], "run_name": "$1"},
    {"data": "cost in $.jsonl", "validation": "0.5"},
    {"model": "me/$x", "target_modules": ["a,b", "c"], "metrics": [], "clip": 0, "wait": "10 min"},
]


@pytest.mark.slow
@pytest.mark.parametrize("settings", CASES, ids=lambda settings: "-".join(settings))
def test_the_command_gives_the_same_spec(settings, tmp_path, monkeypatch):
    spec = FinetuneSpec.parse({"model": "me/tiny", "data": "my chats.jsonl", **settings})
    command = command_of(spec)
    monkeypatch.chdir(tmp_path)
    for name, text in command.files.items():
        Path(name).write_text(text, encoding="utf-8")
    script = r"""cyxnode() { printf '%s\0' "$@"; }; """ + command.line
    name, *arguments = subprocess.check_output([shutil.which("sh"), "-c", script]).decode().split("\0")[:-1]
    monkeypatch.setattr(finetune, "submit_finetuning", lambda spec, options: spec)
    assert name == "finetune"
    assert finetune.finetune.main([*arguments, "--home", str(tmp_path)], standalone_mode=False) == spec


def test_usual_settings_need_no_file():
    command = command_of(FinetuneSpec(model="me/tiny", data="a.csv", target_modules=("q", "v"), learning_rate=1e-5))
    assert command.line == 'cyxnode finetune me/tiny a.csv --target-modules "q,v" --learning-rate 1e-05'
    assert command.files == {}


def test_a_graph_job_is_written_as_its_job_file(tmp_path):
    graph = json.loads((Path(__file__).parents[4] / "examples" / "digits_cnn.json").read_text())
    spec = GraphSpec.parse({"model_definition": graph, "dataset_uri": "digits", "epochs": 2, "max_cost": "3"})
    command = command_of(spec)
    path = tmp_path / command.line.removeprefix("cyxnode submit train ")
    path.write_text(command.files[path.name])
    assert read_request(path) == spec
