"""A start is repeated after each outage of the chain, and a node needs a sandbox to start at all."""

import json
import signal
from unittest.mock import Mock

import pytest
import trio

from cyxnode.cli.node import starting
from cyxnode.cli.node.config import NodeConfig
from cyxnode.client.profile import Profile
from cyxnode.executor.local_slots import SlotPlan, open_local_slots
from cyxnode.executor.sandbox import landlock, sandbox
from cyxnode.node.process import NodeProcess
from cyxnode.protocol.errors import (
    ChainUnreachable,
    LocalError,
    NetworkReplaced,
    PeerUnreachable,
    RpcRefused,
    TransactionUnknown,
)
from support.harness.command_line import refused

PRIVATE = "http://127.0.0.1:1/invite/token"
OFF = ChainUnreachable("no answer")


@pytest.fixture
def probe(monkeypatch):
    """Stands for the question whether the chain answers. It returns the outage, or None."""

    async def find_outage(_):
        return probe()

    probe = Mock(return_value=None)
    monkeypatch.setattr(starting, "PROVIDER_POLL_S", 0.001)
    monkeypatch.setattr(starting, "_find_outage", find_outage)
    return probe


def loop_for(home, rpc=PRIVATE, is_service=False, **options):
    config = NodeConfig(profile=Profile(home, "node", None, rpc, None), **DEFAULTS | options)
    return starting.StartLoop(config, {}, is_service=is_service)


DEFAULTS = {"bootstrap": None, "listen": ("127.0.0.1", 0), "as_json": False, "until_stdin_closes": False}


def test_every_outage_is_waited_for_under_the_lock(probe, tmp_path, capsys):
    def answer():
        seen.append(NodeProcess(tmp_path / "node").find().chain_outage)
        return OFF if len(seen) < 200 else None

    seen = []
    probe.side_effect = answer
    outages = [OFF, ExceptionGroup("", [OFF]), PeerUnreachable("no answer"), TransactionUnknown("x", "no answer")]
    start = Mock(side_effect=[*outages, None])
    assert loop_for(tmp_path, faucet=True).run(start) and start.call_count == 5
    assert all("no answer" in cause for cause in seen) and capsys.readouterr().err.count("waiting: ") == 4
    assert NodeProcess(tmp_path / "node").find() is None


def test_only_a_silent_chain_is_reported_as_the_founder_being_off(probe, tmp_path, capsys, monkeypatch):
    group = Mock(is_group=True, chain_outage="Ann's PC is off")
    monkeypatch.setattr("cyxnode.client.network.outage.joined_policy", lambda *_: group)
    outages = [OFF, PeerUnreachable("the relay is silent"), TransactionUnknown("x", "it has expired")]
    assert loop_for(tmp_path, faucet=True, as_json=True, wait_s=3_600).run(Mock(side_effect=[*outages, None]))
    chain, peer, transaction = map(json.loads, capsys.readouterr().out.splitlines())
    assert (chain["waiting"], chain["cause_codes"]) == ("Ann's PC is off", ["NO_CHAIN"])
    assert peer["waiting"] == "the relay is silent" and "NO_CHAIN" not in peer["cause_codes"]
    assert "it has expired" in transaction["waiting"]


@pytest.mark.parametrize(
    "error",
    [NetworkReplaced("x"), RpcRefused("removed", code=401), TransactionUnknown("x", "y"), LocalError("x"), KeyError()],
)
def test_an_error_that_waiting_cannot_mend_ends_the_start(probe, tmp_path, error):
    with pytest.raises(type(error)):
        loop_for(tmp_path).run(Mock(side_effect=[error, None]))


def test_another_chain_is_waited_for_only_by_a_service_or_on_request(probe, tmp_path):
    with pytest.raises(ChainUnreachable):
        loop_for(tmp_path, "http://127.0.0.1:1").run(Mock(side_effect=[OFF, None]))
    for options in {"is_service": True}, {"wait_s": 3_600}:
        assert loop_for(tmp_path, "http://127.0.0.1:1", **options).run(Mock(side_effect=[OFF, None]))


@pytest.mark.parametrize("answer", [OFF, None])
def test_the_wait_option_bounds_all_attempts_together(probe, tmp_path, answer):
    probe.return_value = answer
    with pytest.raises(ChainUnreachable):
        loop_for(tmp_path, wait_s=0.05).run(Mock(side_effect=OFF))


def test_a_signal_ends_the_wait(probe, tmp_path):
    def stop_once():
        if probe.call_count == 1:
            signal.raise_signal(signal.SIGTERM)
        return OFF

    probe.side_effect = stop_once
    assert not loop_for(tmp_path).run(Mock(side_effect=OFF))


async def test_a_step_that_retries_by_itself_is_ended_by_an_outage(probe, tmp_path):
    probe.side_effect = [None, OFF]
    with pytest.raises(ChainUnreachable):
        await loop_for(tmp_path).watch_chain(trio.Event())


@pytest.fixture
def no_sandbox(monkeypatch):
    monkeypatch.setattr(landlock, "version", lambda: 0)
    monkeypatch.setattr(sandbox, "_probe", lambda: "bwrap is not installed")


@pytest.mark.parametrize("words", [("run",), ("up",), ("up", "--local", "--skip-checks"), ("up", "--keep-stake")])
def test_without_a_sandbox_a_node_starts_only_if_its_owner_says_so(no_sandbox, command, monkeypatch, words):
    monkeypatch.setattr(starting.StartLoop, "run", lambda *_: True)
    refused(command(*words), "sandbox", "--sandbox none")
    assert command(*words, "--sandbox", "none").code == 0
    monkeypatch.setenv("CYXNODE_SANDBOX", "none")
    assert command(*words).code == 0


async def test_the_slots_of_any_machine_need_one_of_the_two_sandboxes(no_sandbox, monkeypatch):
    with pytest.raises(LocalError, match="--sandbox none"):
        async with open_local_slots(SlotPlan()):
            pass
    monkeypatch.setattr(landlock, "version", lambda: 1)
    sandbox.require_sandbox("auto")
