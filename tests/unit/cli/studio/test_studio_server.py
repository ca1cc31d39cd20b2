"""What the studio does when it starts and when it stops."""

from contextlib import asynccontextmanager
from math import inf
from types import SimpleNamespace

import pytest
import trio

from cyxnode.cli.gateway.keys import keys_of
from cyxnode.cli.gateway.session_keys import create_session_key
from cyxnode.cli.studio import server
from cyxnode.client.account import find_account
from cyxnode.client.network.membership import save_chain_token, save_membership
from cyxnode.gateway.studio.setup import home_setup
from cyxnode.gateway.studio.setup.routes import _stage
from cyxnode.ledger.client import locators
from cyxnode.ledger.client.routes import token_of
from cyxnode.node.network import local
from cyxnode.node.process import NodeProcess
from cyxnode.protocol.errors import LocalError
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


@pytest.mark.parametrize(("is_from_page", "token_delay_s"), [(True, 1), (True, 10), (False, 1)])
async def test_a_studio_that_connects_before_a_joining_home_has_its_token_tries_again(
    tmp_path, monkeypatch, autojump_clock, is_from_page, token_delay_s
):
    """Connecting takes two seconds, and fails with the invite's token, which has no access to the faucet."""
    (tmp_path / "buyer").mkdir()
    save_membership(tmp_path, SAMPLE, write_invite(tmp_path / "lab.invite", SAMPLE).read_bytes())

    async def finish_joining():
        await trio.sleep(token_delay_s)
        save_chain_token(tmp_path, SAMPLE, "own")

    async def check_network(_):
        pass

    async def serve_connected(_, account, network_left):
        await trio.sleep(2)
        if token_of(account.profile.rpc) != "own":
            raise LocalError("has no CYX faucet", field="cyx", fix="request only SOL")
        nursery.cancel_scope.cancel()
        await network_left.wait()

    monkeypatch.setattr(server, "check_network", check_network)
    monkeypatch.setattr(server._Server, "_serve_connected", serve_connected)
    with trio.fail_after(60):
        async with trio.open_nursery() as nursery:
            setup = home_setup.HomeSetup(tmp_path / "buyer", nursery, trio.Event())
            if is_from_page:
                setup.begin("Joining the group", finish_joining)
            else:
                nursery.start_soon(finish_joining)
            options = SimpleNamespace(account=find_account(home=tmp_path))
            await server._Server(options, 0, setup.folder, nursery, nursery.cancel_scope)._follow_home(setup)
    assert _stage(setup) == "member"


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
    async def open_child(name, *_):
        process = SlowProcess(3 if name == "network" else 60)
        interruption.deadline = (start := trio.current_time()) + second_signal_s
        record = NodeProcess(tmp_path / name)
        with record.claimed():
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
