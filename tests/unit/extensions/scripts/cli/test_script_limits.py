"""`up` changes the hosts and the time limit of a running node's scripts."""

import os

import pytest

from cyxnode.cli.provider import up as up_command
from cyxnode.extensions.scripts.provider.current_limits import LIMITS_FILE, CurrentLimits
from cyxnode.node.process import ProcessRecord
from cyxnode.node.saved_choices import SavedChoices
from cyxnode.node.script_options import ScriptConfig
from support.harness.command_line import refused
from support.network.script_group import ScriptGroup


@pytest.fixture
def folder(tmp_path, home, monkeypatch):
    """The folder of a node that counts as running in this process, and that `up` has started with one host."""
    group = ScriptGroup(tmp_path)
    record = ProcessRecord(os.getpid(), "ready", {"node": "NODE", "rate_micro_per_s": 1})
    monkeypatch.setenv("CYXNODE_HOME", str(group.home))
    monkeypatch.setattr(up_command, "wait_until_ready", lambda *_: record)
    saved = SavedChoices.load(group.folder)
    saved.chosen |= {"script_host": ["old.example"]}
    with saved.save_with_rollback():
        return group.folder


@pytest.fixture
def limits(folder):
    limits = CurrentLimits(folder, ScriptConfig(script_host=("old.example",)))
    with limits.published():
        yield limits


def test_an_added_host_reaches_the_node_and_is_saved(command, folder, limits):
    for host in ("a.example", "*.b.example", "a.example"):
        ended = command("up", "--add-script-host", host)
        assert ended.code == 0 and "not applied" not in ended.err
    hosts = ["old.example", "a.example", "*.b.example"]
    assert list(limits.read().hosts) == SavedChoices.load(folder).chosen["script_host"] == hosts
    assert "add_script_host" not in SavedChoices.load(folder).chosen


def test_a_new_list_names_the_hosts_that_it_removes(command, limits):
    assert "no longer on the list: old.example" in command("up", "--script-host", "new.example").err
    assert limits.read().hosts == ("new.example",)


def test_a_new_time_limit_keeps_the_hosts(command, limits):
    assert command("up", "--script-time-limit", "1h").code == 0
    assert (limits.read().hosts, limits.read().time_limit_s) == (("old.example",), 3_600)


@pytest.mark.parametrize("host", ["https://a.example/path", "", "a b"])
def test_a_bad_host_changes_nothing(command, limits, host):
    refused(command("up", "--add-script-host", host), "add-script-host")
    assert limits.read().hosts == ("old.example",)


@pytest.mark.parametrize("option", ["--script-host", "--add-script-host"])
def test_a_node_without_a_limits_file_is_said_to_need_a_restart(command, folder, option):
    error_text = command("up", option, "new.example").err
    assert "not applied" in error_text and option in error_text
    assert SavedChoices.load(folder).chosen["script_host"] == ["old.example"]


def test_a_damaged_file_leaves_the_last_limits_in_force(command, folder, limits):
    command("up", "--script-host", "new.example")
    limits.read()
    next(folder.rglob(LIMITS_FILE)).write_text("{")
    assert limits.read().hosts == ("new.example",)
