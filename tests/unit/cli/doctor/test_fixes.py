"""The doctor's fixes work as printed, for this installation and the identity that was examined."""

import os
import subprocess
import sys

import click
import pytest
import trio

from cyxnode.cli import main
from cyxnode.cli.doctor.doctor import doctor
from cyxnode.cli.doctor.fixes import CARRIED_OPTIONS, OPTIONS_BY_COMMAND, given_options, runnable_fixes
from cyxnode.cli.main import cli
from cyxnode.common import hints
from cyxnode.common.commands import cyxnode_command
from cyxnode.node.checks import machine
from cyxnode.node.checks.checkup import Check, Level, in_thread, run_checks
from cyxnode.protocol.errors import ChainUnreachable
from support.harness.patience import HANG_S
from support.processes.commands import environment, in_process


@pytest.mark.slow
def test_the_fix_for_a_missing_key_makes_the_examined_key_without_cyxnode_on_the_path(tmp_path, monkeypatch):
    home = tmp_path / "my home"
    key = tmp_path / "my home" / "second" / "key.json"
    monkeypatch.setenv("PATH", str(tmp_path))
    typed = ["--home", str(home), "--name", "second", "--rpc", "http://127.0.0.1:1"]
    options = given_options(doctor.make_context("doctor", typed))
    with runnable_fixes(options):
        command = trio.run(in_thread(lambda: machine.check_key(key)))[0].fix.rpartition("run: ")[2]
    subprocess.run(command, shell=True, env=environment(tmp_path), check=True, timeout=HANG_S)
    assert machine.check_key(key)[0].level is Level.OK


def test_commands_get_only_the_options_that_they_take(monkeypatch):
    monkeypatch.setattr("cyxnode.cli.doctor.fixes.cyxnode_program", lambda: "/bin/cyxnode")
    options = {"name": "b", "rpc": "http://h"}
    with runnable_fixes(options):
        assert cyxnode_command("wallet stake") == "/bin/cyxnode wallet stake --name b --rpc http://h"
        assert cyxnode_command("keygen") == "/bin/cyxnode keygen --name b"
    with runnable_fixes({}):
        assert cyxnode_command("doctor") == "/bin/cyxnode doctor"
    assert cyxnode_command("doctor") == "cyxnode doctor"


async def test_the_fix_that_starts_a_local_network_names_no_other_network() -> None:
    async def examine():
        raise ChainUnreachable("no answer")

    with runnable_fixes({"home": "/data", "rpc": "http://127.0.0.1:1", "program": "P"}):
        [(_, result)] = await run_checks([Check("chain", examine)])
    assert " up --local --home /data`" in result.fix


def test_the_listed_options_are_those_of_the_commands():
    for name, options in OPTIONS_BY_COMMAND.items():
        command = cli
        for word in name.split():
            command = command.get_command(click.Context(command), word)
        flags = {flag for parameter in command.params for flag in parameter.opts}
        assert options == tuple(option for option in CARRIED_OPTIONS if f"--{option}" in flags), name


@pytest.mark.parametrize(
    ("setting", "value", "words"),
    [
        ("user/max_user_namespaces", "0", "user.max_user_namespaces=15000 | sudo tee"),
        ("kernel/unprivileged_userns_clone", "0", "kernel.unprivileged_userns_clone=1 | sudo tee"),
        ("kernel/apparmor_restrict_unprivileged_userns", "1", "sudo apparmor_parser -r"),
        ("user/max_user_namespaces", "9", "container"),
    ],
)
def test_the_fix_for_the_sandbox_follows_the_cause(tmp_path, monkeypatch, setting, value, words):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    (tmp_path / setting).parent.mkdir()
    (tmp_path / setting).write_text(f"{value}\n")
    assert hints.bubblewrap_fix(tmp_path).endswith("sudo apt-get install -y bubblewrap")
    (tmp_path / "bwrap").touch(0o755)
    assert words in hints.bubblewrap_fix(tmp_path)


def test_a_command_that_lacks_a_required_package_names_the_installer(tmp_path, monkeypatch):
    def lacking():
        raise ModuleNotFoundError(name="absent")

    monkeypatch.setattr(main, "cli", click.command()(lacking))
    with pytest.raises(ModuleNotFoundError):
        in_process(tmp_path)
    monkeypatch.setattr(hints, "requirements", lambda package: ["trio>=0.30", "Absent_One>=1"])
    result = in_process(tmp_path)
    assert result.returncode == 2
    assert f"not installed: absent-one (fix: {sys.executable} -m cyxnode.install)" in result.stderr
