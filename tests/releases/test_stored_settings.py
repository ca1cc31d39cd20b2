"""The settings files of earlier releases open, and their renamed keys apply."""

import json
from functools import reduce

import click
import pytest

from cyxnode.cli.main import cli
from cyxnode.client.config import UP, load_config
from cyxnode.client.former_keys import FORMER_KEYS
from cyxnode.common.options import key_of
from cyxnode.node.legacy.first_release import retire_choices
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import base58
from support.processes.commands import in_process

NODE = bytes(range(32))


def show(home, words, config):
    (home / "config.toml").write_text(config)
    done = in_process(home, "config", "show", *words.split(), "--json")
    assert done.returncode == 0, done.stderr
    return {key: setting["value"] for key, setting in json.loads(done.stdout).items()}, done.stderr


@pytest.mark.parametrize("table", FORMER_KEYS)
def test_a_former_key_is_no_flag_and_its_successor_is_one(table):
    command = reduce(lambda group, name: group.get_command(click.Context(cli), name), table.split("."), cli)
    keys = {key_of(flag) for option in command.params for flag in option.opts} | set(getattr(command, "commands", ()))
    assert keys.isdisjoint(FORMER_KEYS[table]) and set(FORMER_KEYS[table].values()) - {None} <= keys


@pytest.mark.parametrize(
    ("words", "config", "key", "value"),
    [
        ("run", "[run]\njudges_least = 5", "min_jurors", 5),
        ("up", "[run]\nverify-only = true", "judge_only", True),
        ("chain deploy", "[chain.deploy]\nminimum_stake = '7'", "registration_stake", "7"),
        ("dashboard", "[dashboard]\nno_open = true", "browser", False),
        ("sim sweep", "[sim.sweep]\nhaste = 3", "fault_rate", 3),
    ],
)
def test_a_renamed_key_applies(tmp_path, words, config, key, value):
    settings, errors = show(tmp_path, words, config)
    assert (settings[key], errors) == (value, "")


@pytest.mark.parametrize(
    ("words", "config", "key"),
    [
        ("submit train", "[submit.train]\nwait = true", "wait"),
        ("finetune", "[finetune]\nwait = false", "wait"),
        ("submit infer", "[submit.infer]\nwork_seconds = 60", "work_seconds"),
        ("wallet stake", "[wallet.unstake]\nyes = true", "unstake"),
    ],
)
def test_a_dropped_key_gets_one_warning_and_changes_nothing(tmp_path, words, config, key):
    settings, errors = show(tmp_path, words, config)
    (warning,) = errors.splitlines()
    assert warning.startswith(f"warning: {key} in [") and "no effect" in warning
    assert settings == show(tmp_path, words, "")[0]


@pytest.mark.parametrize(("file", "heading"), [("network.toml", ""), ("node/up.toml", "[chosen]")])
def test_the_files_that_cyxnode_wrote_have_renamed_keys_too(tmp_path, file, heading):
    (tmp_path / "node").mkdir()
    (tmp_path / file).write_text(f"{heading}\njudges_least = 4\n")
    assert load_config(tmp_path).with_saved(tmp_path / "node").get(UP, "min_jurors") == 4


def store_choices(home, node, text):
    (home / ".nodes").mkdir()
    (home / ".nodes" / f"{node}.json").write_text(text)


def test_a_payout_address_is_reported_once(tmp_path):
    store_choices(tmp_path, base58(NODE), '{"payout": "Somebody", "unbonding_at_s": 0}')
    warnings = []
    for _ in range(2):
        retire_choices(tmp_path, NODE, warnings.append)
    assert len(warnings) == 1 and "Somebody no longer applies" in warnings[0]


def test_damaged_choices_stop_the_start(tmp_path):
    store_choices(tmp_path, base58(NODE), "{")
    with pytest.raises(LocalError, match="delete the file"):
        retire_choices(tmp_path, NODE, print)


@pytest.mark.parametrize("command", ["run", "up"])
def test_a_node_that_had_left_does_not_start_before_its_owner_is_told(tmp_path, command):
    node = json.loads(in_process(tmp_path, "keygen", "--name", "node", "--json").stdout)["node"]
    store_choices(tmp_path, node, '{"unbonding_at_s": 1700000000}')
    done = in_process(tmp_path, command)
    assert done.returncode == 2 and "had left" in done.stderr
    assert [path.suffix for path in (tmp_path / ".nodes").iterdir()] == [".retired"]
