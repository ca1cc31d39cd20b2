"""--scripts-from and --no-scripts-from, as `up` applies them to a node that is running."""

import json

import click
import pytest

from cyxnode.cli.provider import up as up_command
from cyxnode.extensions.scripts.cli import members
from cyxnode.extensions.scripts.provider import host_checks as script_hosts
from cyxnode.extensions.scripts.provider.checks import check_scripts
from cyxnode.extensions.scripts.provider.grants import CONSENT_FOLDER
from cyxnode.extensions.scripts.sandbox.sandbox import BubblewrapScripts
from cyxnode.node.process import ProcessRecord
from cyxnode.node.status.extension import script_consent
from support.harness.command_line import refused
from support.network.script_group import ScriptGroup


@pytest.fixture
def group(tmp_path, home, monkeypatch):
    """A group of two, whose founder is offline. The machine has every tool, and its node counts as running."""

    async def keep_list(home):
        pass

    group = ScriptGroup(tmp_path)
    group.enrol("laptop")
    record = ProcessRecord(1, "ready", {"node": "NODE", "rate_micro_per_s": 1, "scripts_from": ["stale"]})
    monkeypatch.setenv("CYXNODE_HOME", str(group.home))
    monkeypatch.setattr(members, "_update_member_list", keep_list)
    monkeypatch.setattr(BubblewrapScripts, "obstacle", "")
    monkeypatch.setattr(BubblewrapScripts, "missing_tools", lambda _: [])
    monkeypatch.setattr(up_command, "wait_until_ready", lambda *_: record)
    monkeypatch.setattr(script_hosts, "resolve", lambda _: [])
    return group


@pytest.fixture
def fingerprint(group, command):
    """What the member reads on their own machine."""
    show = ("network", "show", "--offline", "--home", str(group.root / "laptop"))
    entry = json.loads(command(*show, "--json").out)["home"]
    assert f"laptop, with the home fingerprint {entry['fingerprint']}" in command(*show).out
    return entry["fingerprint"]


def allowed(group):
    return script_consent(group.folder)[0]


def test_consent_and_its_withdrawal_reach_a_running_node(group, command, fingerprint):
    result = command("up", "--scripts-from", f"laptop:{fingerprint.upper().replace('-', '')}")
    assert result.code == 0 and allowed(group) == ("laptop",)
    assert "GPU driver or the kernel would give that member your account" in result.err
    assert "upload there, under your IP address" in result.err
    assert "runs scripts from laptop (not verified)" in result.out and "not applied" not in result.err
    assert "runs scripts from laptop" in command("up").out
    assert command("up", "--scripts-from", "laptop").code == 0, "a key is confirmed only once"
    result = command("up", "--no-scripts-from", "laptop", "--json")
    assert json.loads(result.out)["scripts_from"] == [] and not allowed(group)


@pytest.mark.parametrize("agrees", [True, False])
def test_a_terminal_shows_the_members_fingerprint_and_asks(group, command, fingerprint, monkeypatch, agrees):
    questions = []
    monkeypatch.setattr(members, "on_terminal", lambda: True)
    monkeypatch.setattr(click, "confirm", lambda question, **_: questions.append(question) or agrees)
    result = command("up", "--scripts-from", "laptop", "--yes")
    (question,) = questions
    assert fingerprint in question and "GPU driver" in result.err
    assert (result.code == 0, bool(allowed(group))) == (agrees, agrees)


def test_without_a_terminal_nothing_is_confirmed_silently(group, command, fingerprint, monkeypatch):
    monkeypatch.setenv("CYXNODE_SCRIPTS_FROM", f"laptop:{fingerprint}")
    assert command("up").code == 0
    result = command("up", "--scripts-from", "laptop", "--yes")
    assert result.code == 2 and "HOME:FINGERPRINT" in result.err
    assert fingerprint not in result.err, "it must come from the member"
    (group.home / "config.toml").write_text(f'[up]\nscripts_from = ["laptop:{fingerprint}"]\n')
    refused(command("up"), "config", "cannot be set in a settings file")
    assert not allowed(group)


@pytest.mark.parametrize(
    ("arguments", "text"),
    [
        (("--scripts-from", "laptop:" + "0" * 32), "another fingerprint"),
        (("--scripts-from", "laptop:3f2a"), "whole fingerprint"),
        (("--scripts-from", "laptop:{}", "--scripts-from", "lapto"), "no home 'lapto'"),
        (("--scripts-from", "laptop:{}", "--judge-only"), "--judge-only runs no scripts"),
        (("--scripts-from", "laptop:{}", "--ray", "auto"), "--ray runs no scripts"),
    ],
)
def test_a_mistake_allows_nobody(group, command, fingerprint, ray_package, arguments, text):
    refused(command("up", *(argument.format(fingerprint) for argument in arguments)), "scripts-from", text)
    assert not allowed(group)


def test_an_old_command_line_does_not_allow_a_home_that_has_enrolled_again(group, command, fingerprint):
    group.remove("laptop")
    group.enrol("laptop")
    refused(command("run", "--scripts-from", f"laptop:{fingerprint}"), "scripts-from", "has enrolled again")


def test_missing_tools_prevent_consent_but_no_withdrawal(group, command, fingerprint, monkeypatch):
    monkeypatch.setattr(BubblewrapScripts, "obstacle", "no bubblewrap (fix: apt install bubblewrap)")
    monkeypatch.setattr(BubblewrapScripts, "missing_tools", lambda _: ["no Python.h (fix: apt install python3-dev)"])
    text = "no bubblewrap; no Python.h (fix: apt install bubblewrap; then apt install python3-dev)"
    refused(command("up", "--scripts-from", f"laptop:{fingerprint}"), "scripts-from", text)
    group.grants().allow(group.entry("laptop"))
    consent, _, header = check_scripts(group.folder)
    assert "from laptop" in consent.text and (header.text, header.fix) == ("no Python.h", "apt install python3-dev")
    result = command("up", "--no-scripts-from", "laptop", "--no-scripts-from", "lapto")
    assert result.code == 2 and "no home 'lapto'" in result.err and not allowed(group)


def test_reset_forgets_the_consent(group, command):
    group.grants().allow(group.entry("laptop"))
    command("up", "--reset")
    assert not allowed(group)


def test_up_reports_a_damaged_consent(group, command):
    group.grants().allow(group.entry("laptop"))
    (path,) = (group.folder / CONSENT_FOLDER).iterdir()
    path.write_text("{")
    result = command("up")
    assert "runs scripts" not in result.out and f"{path} cannot be read" in result.err
    assert f"{path} cannot be read" in check_scripts(group.folder)[-1].text


@pytest.mark.parametrize(("flag", "value"), [("script-time-limit", "12"), ("script-host", "https://a.example/b")])
def test_a_bad_limit_names_its_option(group, command, flag, value):
    refused(command("up", f"--{flag}", value), flag)
