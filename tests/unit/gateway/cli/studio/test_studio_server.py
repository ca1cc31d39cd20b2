"""What the studio does when it starts and when it stops."""

from contextlib import asynccontextmanager
from itertools import pairwise
from math import inf
from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.account import find_account
from cyxnode.client.network.membership import save_membership
from cyxnode.gateway.cli.gateway.keys import keys_of
from cyxnode.gateway.cli.gateway.session_keys import create_session_key
from cyxnode.gateway.cli.studio import server
from cyxnode.gateway.studio.setup import home_setup
from cyxnode.gateway.studio.setup.routes import _stage
from cyxnode.ledger.client import locators
from cyxnode.node.network import local
from cyxnode.node.process import NodeProcess
from cyxnode.protocol.errors import ChainUnreachable, LocalError, RpcRefused, TransactionUnknown
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.network.invite_world import SAMPLE, write_invite


@pytest.fixture(autouse=True)
def own_locators(monkeypatch):
    """Reading an account registers a search for its chain, which would affect later tests with the same token."""
    monkeypatch.setattr(locators, "_locators", {})


async def start_and_quit(home, monkeypatch, roles=()):
    stop = trio.Event()

    async def follow_home(_, setup):
        for role in roles:
            await setup.start(role)
        stop.set()
        await trio.sleep_forever()

    monkeypatch.setattr(server._Server, "_follow_home", follow_home)
    (home / "buyer").mkdir(exist_ok=True)
    profile = SimpleNamespace(identity=lambda: (None, home / "buyer"))
    await server.serve(SimpleNamespace(profile=profile, port=0, local=False), 0, stop)


async def test_it_revokes_the_keys_of_killed_gateways(tmp_path, monkeypatch):
    keys = keys_of(tmp_path, "buyer")
    for name in ("session", "session.pid1", "session.pid999999999"):
        create_session_key(keys, name)
    await start_and_quit(tmp_path, monkeypatch)
    assert [key.name for key in keys.all()] == ["session.pid1", "studio-owner"]


@pytest.mark.parametrize("stop_s", [0.5, 5])
async def test_a_trial_that_ends_while_the_studio_checks_its_network_is_not_joined(
    tmp_path, monkeypatch, autojump_clock, stop_s
):
    """The trial's process stops within `stop_s`, which is before or after the offline gateway has closed."""
    (tmp_path / "buyer").mkdir()
    joined_accounts = []

    async def start_trial():
        await trio.sleep(1)
        for home in (tmp_path / local.FOLDER, tmp_path):
            save_membership(home, SAMPLE, write_invite(tmp_path / "trial.invite", SAMPLE).read_bytes())
        (tmp_path / "studio-trial").mkdir()

    async def stop_trial(_):
        await trio.sleep(stop_s)
        local.forget_local_settings(tmp_path)

    async def check_network(_):
        setup.begin("Ending the trial", setup.end_trial)
        await trio.sleep(0.1)

    @asynccontextmanager
    async def open_offline_session(*_):
        yield
        await trio.sleep(1)

    async def start_gateway(*_):
        pass

    async def serve_connected(_, account, network_left):
        joined_accounts.append(account)
        await network_left.wait()

    monkeypatch.setattr(server, "check_network", check_network)
    monkeypatch.setattr(server, "open_offline_session", open_offline_session)
    monkeypatch.setattr(server._Server, "_start_gateway", start_gateway)
    monkeypatch.setattr(server._Server, "_serve_connected", serve_connected)
    async with trio.open_nursery() as nursery:
        setup = home_setup.HomeSetup(tmp_path / "buyer", nursery, trio.Event())
        monkeypatch.setattr(setup, "_end_child", stop_trial)
        setup.begin("Starting a network on this machine", start_trial)
        options = SimpleNamespace(account=find_account(home=tmp_path))
        studio = server._Server(options, 0, setup.folder, nursery, nursery.cancel_scope)
        nursery.start_soon(studio._follow_home, setup)
        await trio.sleep(60)
        nursery.cancel_scope.cancel()
    assert setup.has_ended_trial
    assert (joined_accounts, _stage(setup)) == ([], "new")


class FailingChain:
    """A member's studio, whose chain passes the first check and raises `error` after `delay_s` of connecting.

    `gateways` has the sessions whose gateway is serving: "connected", or the message of an offline one.
    """

    def __init__(self, home, monkeypatch, error, delay_s=0):
        self.home = home
        self.error = error
        self.delay_s = delay_s
        self.is_off = False
        self.is_back = False
        self.gateways = []
        self.attempt_times = []
        save_membership(home, SAMPLE, write_invite(home / "lab.invite", SAMPLE).read_bytes())
        monkeypatch.setattr(server, "check_network", self.check_network)
        monkeypatch.setattr(server, "open_session", self.open_session)
        monkeypatch.setattr(server._Server, "_start_gateway", self.start_gateway)

    async def check_network(self, _):
        if self.is_off and not self.is_back:
            await trio.sleep(self.delay_s)
            raise self.error

    @asynccontextmanager
    async def open_session(self, _):
        self.attempt_times.append(trio.current_time())
        if not self.is_back:
            self.is_off = self.error is not None
            await trio.sleep(self.delay_s)
            if self.error is not None:
                raise self.error
        async with plain_nursery() as nursery:
            yield SimpleNamespace(nursery=nursery, message="connected")

    async def start_gateway(self, session):
        async def serve():
            assert not self.gateways
            self.gateways.append(session.message)
            try:
                await trio.sleep_forever()
            finally:
                self.gateways.remove(session.message)

        session.nursery.start_soon(serve)

    @asynccontextmanager
    async def run_studio(self):
        async with plain_nursery() as nursery:
            setup = home_setup.HomeSetup(self.home / "buyer", nursery, trio.Event())
            options = SimpleNamespace(account=find_account(home=self.home), local=False)
            studio = server._Server(options, 0, setup.folder, nursery, nursery.cancel_scope)
            nursery.start_soon(studio._follow_home, setup)
            yield setup
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("error", "stage"),
    [
        (ChainUnreachable("the chain refused the connection"), "member"),
        (TransactionUnknown("signature", "the faucet's transaction was not confirmed"), "member"),
        (RpcRefused("the chain answered HTTP 501", code=501), "member"),
        (RpcRefused("the chain answered HTTP 401", code=401), "removed"),
    ],
)
async def test_a_chain_that_fails_while_the_studio_connects_is_treated_as_off(
    tmp_path, monkeypatch, autojump_clock, error, stage
):
    chain = FailingChain(tmp_path, monkeypatch, error)
    async with chain.run_studio() as setup:
        for wait_s in (1, 60):
            await trio.sleep(wait_s)
            assert (chain.gateways, _stage(setup)) == ([f"the studio is offline: {error}"], stage)
        chain.is_back = True
        await trio.sleep(2 * server.RECONNECT_INTERVAL_S)
        assert (chain.gateways, _stage(setup)) == (["connected"], "member")


@pytest.mark.parametrize("is_back_in_time", [False, True])
async def test_the_page_is_served_while_a_connection_waits_for_a_silent_chain(
    tmp_path, monkeypatch, autojump_clock, is_back_in_time
):
    chain = FailingChain(tmp_path, monkeypatch, ChainUnreachable("timeout"), delay_s=30)
    async with chain.run_studio():
        await trio.sleep(2 * server.FIRST_CHECK_TIMEOUT_S + 1)
        assert chain.gateways == ["the studio is offline: the network's chain does not answer"]
        chain.is_back = True
        if is_back_in_time:
            chain.error = None
        await trio.sleep(60)
        assert chain.gateways == ["connected"]


async def test_a_slow_connection_to_a_working_chain_is_not_shown_as_offline(tmp_path, monkeypatch, autojump_clock):
    chain = FailingChain(tmp_path, monkeypatch, None, delay_s=30)
    async with chain.run_studio():
        await trio.sleep(29)
        assert chain.gateways == []
        await trio.sleep(2)
        assert chain.gateways == ["connected"]


@pytest.mark.parametrize("fails_in_gateway", [False, True])
async def test_a_chain_that_passes_each_check_and_fails_each_connection_is_tried_less_and_less_often(
    tmp_path, monkeypatch, autojump_clock, capsys, fails_in_gateway
):
    """An endpoint may serve reads while its faucet refuses. Each attempt interrupts the page, and asks the faucet."""
    error = RpcRefused("the faucet answered HTTP 429", code=429)
    chain = FailingChain(tmp_path, monkeypatch, None if fails_in_gateway else error)

    async def check_network(_):
        pass

    async def start_gateway(_, session):
        if session.message == "connected" and not chain.is_back:
            raise error
        await chain.start_gateway(session)

    monkeypatch.setattr(server._Server, "_start_gateway", start_gateway)
    monkeypatch.setattr(server, "check_network", check_network)
    async with chain.run_studio():
        await trio.sleep(200)
        assert [round(later - earlier) for earlier, later in pairwise(chain.attempt_times)] == [3, 6, 12, 24, 48, 60]
        assert capsys.readouterr().err.count("HTTP 429") == 1
        chain.is_back = True
        await trio.sleep(60)
        assert chain.gateways == ["connected"]


async def test_a_users_mistake_that_shows_while_the_studio_connects_ends_it(tmp_path, monkeypatch, autojump_clock):
    chain = FailingChain(tmp_path, monkeypatch, LocalError("has no CYX faucet", field="cyx"))
    with pytest.raises(LocalError, match="has no CYX faucet"):
        async with chain.run_studio():
            await trio.sleep(60)


class SlowProcess:
    def __init__(self, stop_s):
        self.stop_s = stop_s
        self.exits_at = inf

    def terminate(self):
        is_second_signal = self.exits_at < inf
        self.exits_at = trio.current_time() + (0 if is_second_signal else self.stop_s)

    def poll(self):
        return 0 if trio.current_time() >= self.exits_at else None


@pytest.mark.parametrize(
    ("second_signal_s", "is_stopping", "expected"),
    [
        (inf, False, {"node": 60, "network": 63}),
        (inf, True, {"node": 60, "network": 63}),
        (10, False, {"node": 10, "network": 10}),
        (inf, False, {"trial": 0}),
    ],
)
async def test_it_waits_for_a_groups_node_and_then_its_chain(
    tmp_path, monkeypatch, autojump_clock, capsys, second_signal_s, is_stopping, expected
):
    ended_after_s = {}

    @asynccontextmanager
    async def open_child(name, *_, waits):
        process = SlowProcess(3 if name == "network" else 60)
        interruption.deadline = (start := trio.current_time()) + second_signal_s
        record = NodeProcess(tmp_path / name)
        with record.claimed():
            record.enter("ready", {"node": "NODE"})
            if is_stopping and name == "node":
                record.enter("stopping")
                process.terminate()
            yield SimpleNamespace(process=process)
        ended_after_s[name] = round(trio.current_time() - start)

    monkeypatch.setattr(home_setup, "open_child", open_child)
    with trio.CancelScope() as interruption:
        await start_and_quit(tmp_path, monkeypatch, expected)
    assert ended_after_s == expected
    assert ("for the node" in capsys.readouterr().err) == ("node" in expected)
