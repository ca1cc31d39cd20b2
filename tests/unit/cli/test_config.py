"""One declaration gives flag, variable and key; `config show` names the source; shared keys reach every command."""

import json
import os
from dataclasses import fields

import click
import pytest

import cyxnode.client.account
from cyxnode.cli.main import cli
from cyxnode.cli.node.config import BootstrapConfig, NodeConfig
from cyxnode.client.config import load_config
from support.harness.command_line import refused
from support.network.invite_world import BOOTSTRAP

RPC = "https://rpc.example.org/v2/0123456789abcdef?api-key=fedcba9876543210"
OWN_RPC = {("network", "create"), ("network", "run"), ("receipt", "verify")}  # names a new chain, or goes online


@pytest.fixture(autouse=True)
def _no_variables(home, monkeypatch):
    for name in [name for name in os.environ if name.startswith("CYXNODE_") and name != "CYXNODE_HOME"]:
        monkeypatch.delenv(name)


@pytest.fixture
def show_config(command):
    def show(*words):
        result = command("config", "show", "--json", *words)
        assert result.code == 0, result.err
        return {key: (one["value"], one["source"]) for key, one in json.loads(result.out).items()}

    return show


def leaves(command=cli, path=()):
    if path and (not isinstance(command, click.Group) or command.invoke_without_command):
        yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from leaves(command.get_command(context, name), (*path, name))


class ParsedError(Exception):
    pass


def test_top_level_keys_reach_every_command_that_has_the_option(command, home, monkeypatch):
    (home / "config.toml").write_text(f'bootstrap = ["{BOOTSTRAP}"]\nrpc = "{RPC}"\n')
    expected = {"bootstrap": (BOOTSTRAP,), "rpc": RPC}
    reached = set()

    def stop(**params):
        raise ParsedError(params)

    for path, leaf in leaves():
        names = expected.keys() & {one.name for one in leaf.params}
        if not names or path in OWN_RPC:
            continue
        monkeypatch.setattr(leaf, "callback", stop)
        for one in leaf.params:
            monkeypatch.setattr(one, "required", False)
        with pytest.raises(ParsedError) as parsed:
            command(*path)
        assert {name: parsed.value.args[0][name] for name in names} == {name: expected[name] for name in names}, path
        reached |= {" ".join(path)} if "bootstrap" in names else set()
        if isinstance(leaf, click.Group):
            monkeypatch.setattr(leaf, "callback", lambda **_: None)
    assert reached >= {"run", "up", "bootstrap run", "gateway", "finetune", "job cancel", "market nodes", "doctor"}
    account = cyxnode.client.account.find_account(home=home)
    assert (account.bootstrap.bootstrap, account.profile.rpc) == ((BOOTSTRAP,), RPC)


def test_flag_beats_variable_beats_table_beats_default(show_config, home, monkeypatch):
    assert show_config("run")["rate"] == ("0.02", "default")
    (home / "config.toml").write_text("[run]\nrate = 0.00001\n")
    assert show_config("run")["rate"] == show_config()["rate"] == ("0.00001", "file")
    monkeypatch.setenv("CYXNODE_RATE", "0.04")
    assert show_config("run")["rate"] == ("0.04", "environment")
    assert show_config("run", "--rate", "0.05")["rate"] == ("0.05", "flag")


def test_saved_choices_beat_config_toml_and_that_beats_proposals_and_the_network(show_config, home):
    (home / "node").mkdir()
    (home / "node" / "up.toml").write_text('[chosen]\nregion = "saved"\n[proposed]\nrate = "0.07"\n')
    (home / "network.toml").write_text("min_jurors = 4\nfaucet = true\n")
    assert [show_config()[key][0] for key in ("region", "rate", "min_jurors", "faucet")] == ["saved", "0.07", 4, True]
    (home / "config.toml").write_text('[run]\nregion = "own"\nrate = "0.08"\nmin_jurors = 5\n')
    assert [show_config()[key][0] for key in ("region", "rate", "min_jurors")] == ["saved", "0.08", 5]
    assert show_config("run")["region"][0] == show_config("up", "--name", "other")["region"][0] == "own"


def test_an_alias_of_a_setting_is_shown_under_that_setting(show_config, home):
    (home / "config.toml").write_text('[submit.train]\nsecond_is_worth = "0.002"\nwarmup_ratio = 0.1\n')
    settings = show_config("submit", "train")
    assert (settings["value_of_time"], settings["warmup_ratio"]) == (("0.002", "file"), ("0.1", "file"))
    assert "second_is_worth" not in settings and "num_train_epochs" not in settings
    assert show_config("submit", "train", "--value-of-time", "3")["value_of_time"] == ("3", "flag")


def test_up_and_run_have_every_declared_option():
    commands = dict(leaves())
    run, up, bootstrap = (
        {one.name for one in commands[path].params if one.name != "simulated_runner"}  # of release 0.1.0
        for path in (("run",), ("up",), ("bootstrap", "run"))
    )
    assert bootstrap < run < up and {one.name for one in fields(BootstrapConfig)} < {
        one.name for one in fields(NodeConfig)
    }


def test_secrets_are_masked(command, home):
    (home / "config.toml").write_text(f'rpc = "{RPC}"\n[run]\nhub = ["https://me:0123456789abcdef@hub.example.org"]\n')
    for extra in ((), ("--json",)):
        out = command("config", "show", "run", *extra).out
        assert "rpc.example.org" in out and "0123456789abcdef" not in out and "fedcba" not in out


def test_the_home_flag_selects_the_settings(command, show_config, home, tmp_path):
    (home / "config.toml").write_text('[run]\nregion = "default home"\n')
    assert show_config("run", "--home", str(tmp_path))["region"][0] == "default home"
    (tmp_path / "config.toml").write_text('[run]\nrate = "nonsense"\n')
    refused(command("run", "--home", str(tmp_path)), "rate", "nonsense")


def test_bootstrap_is_a_key_or_the_table_of_its_command(show_config, home):
    (home / "config.toml").write_text('[bootstrap.run]\nlisten = "127.0.0.1:4100"\n')
    assert show_config("bootstrap", "run")["listen"] == ("127.0.0.1:4100", "file")
    assert load_config(home).shared == {}


@pytest.mark.parametrize(
    ("table", "field", "text"),
    [
        ("threads = 1.5", "threads", "1.5"),
        ("threads = true", "config", "wrong type"),
        ("rate = [1]", "config", "wrong type"),
        ('judge_only = "maybe"', "judge_only", "maybe"),
        ("min_jurors = 4\njudges_least = 5", "config", "two names"),
        ("min_jurors = 4\nmin-jurors = 5", "config", "twice"),
    ],
)
def test_a_value_is_never_misread(command, home, table, field, text):
    (home / "config.toml").write_text(f"[run]\n{table}\n")
    refused(command("config", "show", "run"), field, text)
    refused(command("run"), field, text)


@pytest.mark.parametrize("words", [("nope",), ("submit",), ("submit", "nope")])
def test_config_show_names_the_commands_that_exist(command, words):
    refused(command("config", "show", *words), "command", "submit")


def test_a_saved_path_inside_the_home_moves_with_it(show_config, home):
    (home / "node").mkdir()
    (home / "node" / "up.toml").write_text('[chosen]\nkey = "../keys/gpu.json"\nseeds = "/etc/seeds.json"\n')
    assert (show_config()["key"][0], show_config("down")["key"][0]) == (str(home / "keys" / "gpu.json"),) * 2
    assert show_config()["seeds"][0] == "/etc/seeds.json"


def test_the_chain_policy_reaches_the_python_api(home):
    (home / "config.toml").write_text('commitment = "finalized"\npriority_fee_max = 0.00001\nrpc_rate_limit = 500\n')
    policy = cyxnode.client.account.find_account(home=home).policy
    assert (policy.commitment, policy.priority_fee_max_lamports, policy.rate_limit.calls) == ("finalized", 10_000, 500)


def test_the_networks_minimum_jury_is_not_a_term_of_a_job(show_config, home):
    (home / "network.toml").write_text("min_jurors = 4\n")
    assert show_config("finetune")["min_jurors"][1] == show_config("submit", "train")["min_jurors"][1] == "default"


@pytest.mark.parametrize(
    ("config", "fix"),
    [
        ('[train]\nmax_cost = "1"', "fix: write [submit.train])"),
        ('[script]\nmax_cost = "1"', "[submit.script]"),
        ('[submit]\nmax_cost = "1"', "fix: move it to [submit."),
        ("[submit]\nmax_cost = 1\n[submit.train]\nepochs = 1", "[submit.predict]"),
        ('max_cost = "1"', "[finetune]"),
        ('rate = "1"', "fix: move it to [run] or [up])"),
        ("[submit.trian]\nepochs = 1", "fix: write train)"),
        ("[brain]\nepochs = 1", "fix: use one of "),
    ],
)
def test_a_misplaced_key_gets_its_place_from_a_submission_and_config_show(command, home, tmp_path, config, fix):
    if "script" in config:
        pytest.importorskip("cyxnode.extensions.scripts")
    for folder, flags in (tmp_path, ("--home", str(tmp_path))), (home, ()):
        (folder / "config.toml").write_text(config)
        submission = command("submit", "train", "job.py", *flags)
        refused(submission, "config", fix)
        assert command("config", "show", *flags) == command("config", "show", "submit", "train", *flags) == submission
