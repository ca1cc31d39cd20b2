"""The first `up INVITE` waits for the founder's PC as a later `up` does; against a real group on loopback."""

import json
import shutil
from contextlib import ExitStack
from functools import partial

import pytest

from cyxnode.cli.node import starting
from cyxnode.cli.provider.startup import Startup
from cyxnode.client.network.membership import joined_invite
from cyxnode.node.process import NodeProcess
from support.harness.command_line import refused
from support.network.founder_thread import Founder, own_routes  # noqa: F401

pytestmark = pytest.mark.slow


@pytest.fixture
def founder(tmp_path):
    """A founder who has written an invite, and whose PC is off."""
    founder = Founder(tmp_path / "founder")
    with founder.running():
        shutil.copy(founder.invite, tmp_path / "first.invite")
    return founder


@pytest.fixture
def up(command, tmp_path, monkeypatch):
    monkeypatch.setattr(starting, "PROVIDER_POLL_S", 0.01)
    monkeypatch.setattr("cyxnode.cli.provider.up.require_systemd", lambda: None)
    return partial(command, "up", str(tmp_path / "first.invite"), "--sandbox", "none")


@pytest.mark.parametrize("words", [(), ("--service",), ("--wait", "1h")])
def test_the_node_joins_and_starts_when_the_founder_is_back(founder, up, home, monkeypatch, words):
    def switch_on(*arguments, **options):
        report_wait(*arguments, **options)
        records.append(NodeProcess(home / "node").find())
        if len(records) == 1:
            stack.enter_context(founder.running())

    records, started = [], []
    report_wait = starting.report_wait
    monkeypatch.setattr(starting, "report_wait", switch_on)
    monkeypatch.setattr(Startup, "run", lambda startup: started.append(startup.options))
    with ExitStack() as stack:
        result = up("--display-name", "bob", "--rate", "0.5", *words)
    assert result.code == 0, result.err
    assert 'waiting: cannot reach the network "lab"' in result.err and 'this home is "bob"' in result.err
    assert records[0] is None if "--service" in words else "lab" in records[0].chain_outage
    (options,) = started
    assert options.faucet and options.bootstrap.bootstrap and options.rate == 500_000
    assert options.profile.program == joined_invite(home).program


def test_the_wait_option_ends_the_wait_and_nothing_is_joined(founder, up, home):
    refused(up("--wait", "0"), "invite", "cannot reach", code=4)
    result = up("--wait", "1s", "--json")
    assert result.code == 4 and json.loads(result.out)["cause_codes"] == ["NO_CHAIN"]
    assert joined_invite(home) is None and NodeProcess(home / "node").find() is None


def test_what_waiting_cannot_mend_fails_at_once(founder, up, command, tmp_path):
    invite = tmp_path / "first.invite"
    refused(command("network", "join", str(invite)), "invite", "cannot reach", code=4)
    refused(up("--rate", "much"), "rate")
    refused(up("--local"), "invite", "cannot reach", code=4)
    with founder.running(new_invite=True):
        refused(up(), "invite", "no longer accepts this invite")
    shutil.rmtree(founder.home)
    with founder.running():  # another network at the same address
        result = up()
    assert result.code and "new" in result.err and "waiting" not in result.err
    invite.write_text(invite.read_text().replace('"lab"', '"lob"'))
    refused(up(), "invite", "changed after it was signed")
