"""A setting for a node that already runs applies, or `up` fails."""

import pytest

from cyxnode.cli.node.starting import StartLoop
from cyxnode.cli.provider.startup import Startup
from cyxnode.node.owner.chosen_hours import hours_in_force
from cyxnode.node.process import NodeProcess, ProcessRecord
from cyxnode.node.saved_choices import SavedChoices
from support.harness.command_line import refused

FACTS = {"node": "NODE", "rate_micro_per_s": 1}


@pytest.fixture
def start(command, monkeypatch):
    """Makes a node count as running with the settings that a command gives it."""

    def start(*words, phase="ready", facts=FACTS):
        settings = {}
        with monkeypatch.context() as patch:
            patch.setattr(StartLoop, "run", lambda loop, _: settings.update(loop._settings))
            assert command(*words).code == 0
        monkeypatch.setattr(NodeProcess, "find", lambda _: ProcessRecord(1, phase, facts, settings))

    monkeypatch.setattr(Startup, "_forget_local_stake", lambda up: (up.options.profile.identity(), up.saved.save()))
    return start


def test_new_hours_apply_at_once_and_are_saved(start, command, home):
    start("up", "--hours", "1-2")
    for hours in ("22-7", "1-2"):
        assert command("up", "--hours", hours).code == 0
        assert SavedChoices.load(home / "node").chosen["hours"] == hours
    assert str(hours_in_force(home / "node", None)) == "01:00-02:00"


@pytest.mark.parametrize("first", ["up", "run"])
@pytest.mark.parametrize(
    "words", [("--max-disk", "9G"), ("--rate", "0.02"), ("--region", "attic"), ("--reset",), ("--service",)]
)
def test_any_other_change_is_an_error_and_nothing_applies(start, command, home, first, words):
    start(first, "--region", "cellar")
    refused(command("up", "--hours", "22-7", *words), words[0][2:], "`cyxnode down`")
    assert hours_in_force(home / "node", None) is None


@pytest.mark.parametrize("first", ["up", "run"])
def test_settings_that_are_in_force_are_no_change(start, command, home, first):
    (home / "config.toml").write_text('[run]\nmax_disk = "9G"\n')
    start(first, "--region", "cellar", "--rate", "0.5")
    for words in (), ("--region", "cellar", "--rate", "0.5"), ("--device", "auto"), ("--max-disk", "9G"):
        result = command("up", *words)
        assert (result.code, result.err) == (0, "")


def test_a_changed_file_or_variable_is_an_error_too(start, command, home, monkeypatch):
    start("up")
    (home / "config.toml").write_text('[run]\nmax_disk = "9G"\n')
    refused(command("up"), "max-disk", "not applied")
    (home / "config.toml").unlink()
    monkeypatch.setenv("CYXNODE_REGION", "attic")
    refused(command("up"), "region", "not applied")


def test_a_node_that_waits_for_its_chain_holds_up_neither_the_error_nor_a_bounded_wait(start, command):
    start("up", phase="starting", facts={"waiting": "ada's PC is off"})
    refused(command("up", "--hours", "22-7"), "hours", "not applied")
    result = command("up", "--wait", "0")
    assert result.code == 4 and "ada's PC is off" in result.err
