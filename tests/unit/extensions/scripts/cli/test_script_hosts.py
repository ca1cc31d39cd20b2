"""`up` and `doctor` warn of default script hosts that resolve to private addresses. No real name is looked up."""

import os
import socket
from unittest.mock import AsyncMock

import pytest

from cyxnode.cli.provider import startup
from cyxnode.cli.provider import up as up_command
from cyxnode.client.profile import Profile
from cyxnode.client.seeds import SeedSources
from cyxnode.extensions.scripts.provider import host_checks as script_hosts
from cyxnode.extensions.scripts.provider.current_limits import CurrentLimits
from cyxnode.node.checks.examination import Examination
from cyxnode.node.process import ProcessRecord
from cyxnode.node.saved_choices import SavedChoices
from cyxnode.node.script_options import ScriptConfig
from support.network.script_group import ScriptGroup

ADDRESSES = {"pypi.org": ["10.0.0.2"], "github.com": ["10.0.0.3", "93.184.216.2"], "huggingface.co": ["93.184.216.2"]}
WARNING = "scripts cannot reach pypi.org, because"


@pytest.fixture
def group(tmp_path, home, monkeypatch):
    def resolve(name):
        if name not in ADDRESSES:
            raise socket.gaierror
        return ADDRESSES[name]

    group = ScriptGroup(tmp_path)
    group.enrol("laptop")
    monkeypatch.setenv("CYXNODE_HOME", str(group.home))
    monkeypatch.setattr(script_hosts, "resolve", resolve)
    monkeypatch.setattr(script_hosts, "LOOKUP_TIMEOUT_S", 3_600)
    for step in (
        "_require_address",
        "_follow_network",
        "_peers",
        "_choose_listen",
        "_check_machine",
        "_agree_on_stake",
    ):
        monkeypatch.setattr(startup.Startup, step, lambda *_: None)
    monkeypatch.setattr(startup.Startup, "_plan_stake", AsyncMock())
    monkeypatch.setattr(startup.StartLoop, "run_node", lambda *_: None)
    return group


def test_a_start_warns_only_if_scripts_are_allowed_and_confirms_an_added_host(group, command):
    assert WARNING not in command("up").err
    group.grants().allow(group.entry("laptop"))
    error_text = command("up", "--add-script-host", "*.pypi.org").err
    assert WARNING in error_text and "up --add-script-host pypi.org`" in error_text
    error_text = command("up", "--add-script-host", "pypi.org").err
    assert WARNING not in error_text and "scripts will reach the default hosts, pypi.org" in error_text


def test_a_refused_start_says_nothing_about_hosts(group, command):
    error_text = command("up", "--local", "--add-script-host", "example.org").err
    assert "error: local" in error_text and "scripts" not in error_text


def test_a_running_node_gets_the_warning_until_the_host_is_added(group, command, monkeypatch):
    record = ProcessRecord(os.getpid(), "ready", {"node": "NODE", "rate_micro_per_s": 1})
    monkeypatch.setattr(up_command, "wait_until_ready", lambda *_: record)
    group.grants().allow(group.entry("laptop"))
    with CurrentLimits(group.folder, ScriptConfig()).published():
        assert WARNING in command("up").err
        error_text = command("up", "--add-script-host", "pypi.org").err
    assert WARNING not in error_text and "now reach the default hosts, pypi.org" in error_text


async def test_the_doctor_warns_unless_the_host_is_saved(group):
    group.grants().allow(group.entry("laptop"))
    profile = Profile(home=group.home, name=group.folder.name, key=None, rpc="", program=None)
    examination = Examination(profile, SeedSources(()), "127.0.0.1:0")
    check = next(check for check in examination.checks() if check.name == "hosts")
    (finding,) = await check.run()
    assert WARNING in finding.text
    saved = SavedChoices.load(group.folder)
    saved.chosen["script_host"] = ["pypi.org"]
    saved.save()
    assert await check.run() == []
