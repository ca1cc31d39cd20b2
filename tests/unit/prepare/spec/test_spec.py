"""Tests how specs are parsed, overridden, written and described."""

import json
import subprocess
import sys
import tomllib
from pathlib import Path

import jsonschema
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.prepare.spec import SPECS, UNSET, FinetuneSpec
from cyxnode.prepare.spec.aliases import UNSUPPORTED
from cyxnode.prepare.spec.files import config_values, to_toml
from cyxnode.prepare.spec.schema import json_schema
from cyxnode.protocol.errors import LocalError
from support.harness.setting_examples import context_of, examples

ODD_VALUES = [
    None,
    True,
    False,
    -1,
    0,
    1,
    0.5,
    1.0,
    2.5,
    10**400,
    1e300,
    float("nan"),
    float("inf"),
    "",
    "x",
    "1",
    "\0",
]
ODD_VALUES += [[], [None], [[1]], [1, 2], ["x"], [{}], {}, {"x": 1}, {"x": []}, {"x": None}, "\ud800"]


def read_config(path):
    return FinetuneSpec.parse(config_values(FinetuneSpec, path))


@pytest.mark.parametrize(
    ("document", "message"),
    [
        ({"lerning_rate": 1}, "lerning_rate: is not a setting of finetune (fix: rename it to learning_rate)"),
        ({"lora": {"rnak": 4}}, "lora.rnak: is not a setting of finetune (fix: rename it to rank)"),
        ({"trainig": {}}, "rename it to training"),
        ({"training": {"lora": {}}}, "training.lora: is not a setting"),
        ({"terms": {"nod": None}}, "terms.nod: is not a setting"),
        ({"training": 3}, "training: 3 is not a table"),
        ({"model": {"name": "a/b"}}, "write model = "),
        ({"lr": 0.1, "training": {"learning_rate": 0.2}}, "training.learning_rate: conflicts with lr"),
        ({"rank": 2, "lora": {"rank": 4}}, "lora.rank: conflicts with rank"),
        ({"bf16": True, "precision": "float32"}, "precision: conflicts with bf16"),
        ({"schedule": "cosine", "lr_scheduler_type": "linear"}, "conflicts with schedule"),
        ({"lora": {"r": 0}}, "lora.r: 0 is not allowed (fix: a whole number from 1 to 4096)"),
        ({"rank": "16"}, "without quotes"),
        ({"epochs": True}, "epochs: True is not allowed"),
        ({"best": "false"}, "best: 'false' is not allowed"),
        ({"node": []}, "node: [] is not allowed"),
        ({"training": {"fp16": True}}, "training.fp16: is not supported"),
        ({"recipe": {}}, "recipe: is not a setting"),
    ],
)
def test_an_error_names_the_key_as_it_was_written(document, message):
    with pytest.raises(LocalError) as raised:
        FinetuneSpec.parse(document)
    assert message in str(raised.value)


@pytest.mark.parametrize("kind", SPECS.values())
def test_any_value_is_refused_by_name_or_survives_a_round_trip(kind):
    for name in sorted(kind.names() | UNSUPPORTED.keys()):
        context = context_of(name)
        for value in ODD_VALUES:
            try:
                spec = kind(**context).updated({name: value})
            except LocalError as error:
                assert (error.field, bool(error.fix)) == (name, True), value
            else:
                assert kind.parse(tomllib.loads(to_toml(spec))) == spec, (name, value)


@pytest.mark.parametrize("kind", SPECS.values())
def test_all_settings_round_trip_and_match_the_schema(kind):
    schema = json_schema(kind)
    for spec in (kind(**examples(*kind.settings())), kind(**examples(*schema["required"])).resolved()):
        assert kind.parse(tomllib.loads(to_toml(spec))) == spec
        assert kind.parse(json.loads(json.dumps(spec.given()))) == spec
        jsonschema.validate(spec.given(), schema)
        assert spec.resolved().resolved() == spec.resolved()


def test_the_schema_has_the_ranges_of_the_parser():
    for name, schema in json_schema(FinetuneSpec)["properties"].items():
        validator = jsonschema.Draft202012Validator(schema)
        for value in (-1, 0.5, 1, 2.5, 5_000, 2**60) if schema.get("type") in ("integer", "number") else ():
            if validator.is_valid(value):
                assert FinetuneSpec(**{name: value}).given() == {name: value}
            else:
                with pytest.raises(LocalError):
                    FinetuneSpec(**{name: value})


def test_a_form_that_submits_its_defaults_orders_the_default_job():
    properties = json_schema(FinetuneSpec, remote=True)["properties"]
    form = {name: schema["default"] for name, schema in properties.items() if "default" in schema}
    assert form["clip"] == 1
    assert form.pop("stop_on_dead_gradient") is True  # The only default that says more when it is given.
    for choices in ({}, {"objective": "dpo", "max_steps": 9, "optimizer": "sgd", "adapter": "start"}):
        assert FinetuneSpec(**form | choices).resolved() == FinetuneSpec(**choices).resolved()
    assert not properties.keys() & {"output", "tensorboard", "pin", "report_to"}


@settings(max_examples=50, derandomize=True, deadline=None)
@given(st.text(st.characters(codec="utf-8", min_codepoint=1), min_size=1))
def test_any_text_survives_toml(text):
    assert tomllib.loads(to_toml(FinetuneSpec(chat_template=text))) == {"chat_template": text}


@pytest.mark.parametrize(
    ("base", "changes", "expected"),
    [
        ({"learning_rate": 0.1, "seed": 3}, {"lr": 0.2}, {"learning_rate": 0.2, "seed": 3}),
        ({"epochs": 2}, {"max_steps": 9}, {"max_steps": 9}),
        ({"max_steps": 9}, {"num_train_epochs": 2.0}, {"epochs": 2}),
        ({"epochs": 2, "max_steps": 9}, {"max_steps": -1}, {"epochs": 2}),
        ({"quantize": "nf4", "clip": 2}, {"quantize": None, "clip": UNSET}, {}),
        ({"clip": 2}, {"clip": None}, {"clip": 0}),
        ({"warmup": 5}, {"warmup_steps": 0}, {}),
        ({"betas": [0.8, 0.9]}, {"adam_beta1": 0.7}, {"betas": [0.7, 0.9]}),
        ({"gpus": 2}, {"per_device_train_batch_size": 4}, {"gpus": 2, "batch_size": 8}),
        (examples("lr_scheduler_type", "lr_scheduler_kwargs"), {"schedule": "linear"}, {"schedule": "linear"}),
        ({"model": "a/b", "revision": "v1"}, {"model": "a/c"}, {"model": "a/c"}),
        ({"model": "a/b", "revision": "v1"}, {"model": "a/b"}, {"model": "a/b", "revision": "v1"}),
        ({"revision": "v1"}, {"model": "a/b"}, {"model": "a/b", "revision": "v1"}),
        ({"eval_steps": 4}, {"eval_strategy": "steps"}, {"eval_steps": 4}),
    ],
)
def test_an_override_replaces_what_it_contradicts(base, changes, expected):
    assert FinetuneSpec(**base).updated(changes).given() == expected


def test_derived_defaults_follow_a_change_and_chosen_values_stay():
    resolved = FinetuneSpec().resolved(alpha=16, objective="dpo", learning_rate=1e-5)
    assert resolved.updated({"lora_r": 32}, given=()).alpha is UNSET
    assert resolved.updated({"lora_r": 32}, given=["alpha"]).alpha == 16
    assert resolved.updated({"seed": 1}, given=()).given() == resolved.given() | {"seed": 1}
    assert not resolved.updated({"data": "new"}, given=()).given().keys() & {"objective", "beta", "learning_rate"}


def test_paths_are_relative_to_the_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = tmp_path / "runs"
    folder.mkdir()
    (folder / "chats.jsonl").touch()
    (folder / "chat.jinja").write_bytes(b"{{ messages }}\r\n")
    (tmp_path / "elsewhere.jsonl").touch()
    paths = {"data": "chats.jsonl", "validation": "elsewhere.jsonl", "output": "new"}
    (folder / "run.toml").write_text(to_toml(FinetuneSpec(model="owner/name", chat_template="chat.jinja", **paths)))
    expected = {name: folder / path for name, path in paths.items()}
    spec = read_config(Path("runs/run.toml"))
    assert spec == FinetuneSpec(model="owner/name", chat_template="{{ messages }}\n", **expected)
    assert spec.resolved().output is UNSET


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("text", ['run-name = "é"\r\nLR = 1e-4\r\n', '{"run_name": "é", "training": {"lr": 1e-4}}'])
def test_files_from_windows_are_read(tmp_path, encoding, text):
    (tmp_path / "run").write_bytes(text.encode(encoding))
    assert read_config(tmp_path / "run") == FinetuneSpec(run_name="é", learning_rate=1e-4)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("lr = ", "run.toml is not TOML"),
        ('{"lr": 1, "lr": 2}', "appears twice"),
        ("[lora]\nranks = 2", "run.toml: lora.ranks: "),
        ('chat_template = "chatml"', "run.toml: chat_template: cannot be read"),
        ('output = "runs\\new"', "single quotes"),
    ],
)
def test_a_bad_file_is_named(tmp_path, text, message):
    (tmp_path / "run.toml").write_text(text)
    with pytest.raises(LocalError, match=message):
        read_config(tmp_path / "run.toml")


def test_the_commands_declare_their_flags_without_torch():
    code = "import sys, cyxnode.cli.submit.finetune, cyxnode.prepare.spec.graph_request; print('torch' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True).strip() == "False"
