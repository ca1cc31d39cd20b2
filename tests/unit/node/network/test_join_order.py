"""Whoever sees a joining home's settings also finds its token; against real networks on loopback."""

import errno
import shutil
from contextlib import asynccontextmanager
from functools import partial

import pytest
import trio
from msgspec.structs import replace

from cyxnode.client.config import load_config
from cyxnode.client.network import membership
from cyxnode.client.network.following import AddressFollower
from cyxnode.client.network.invite import read_invite
from cyxnode.client.network.joining import join_network
from cyxnode.client.network.membership import JOINED_INVITE_FILE, SETTINGS_FILE, TOKEN_FILE, joined_invite
from cyxnode.gateway.studio.setup.home_setup import HomeSetup
from cyxnode.ledger.client import locators, routes
from cyxnode.ledger.client.policy import SendPolicy
from cyxnode.ledger.client.routes import token_of
from cyxnode.node.network.hosting import open_network, prepare
from cyxnode.node.network.state import CURRENT_INVITE, NetworkFolder, NetworkState
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import parse_id
from support.network.invite_world import served

STATE = NetworkState(
    name="lab", host="127.0.0.1", listen="127.0.0.1", rpc_port=0, peer_port=0, min_jurors=3, invite_path="a.invite",
    token="shared", operator_token="operator", predates_list=False, upnp=False, allow_sleep=True,
)  # fmt: skip


class Killed(BaseException):
    """Ends a join without giving it the chance to clean up."""


@asynccontextmanager
async def create_network(home, **changes):
    folder = NetworkFolder.of(home)
    folder.path.mkdir(parents=True)
    state = await prepare(folder, replace(STATE, **changes), SendPolicy(), None)
    async with open_network(folder, state, SendPolicy(), print):
        yield folder.path / CURRENT_INVITE


async def serve_network(home, task_status):
    async with create_network(home) as invite:
        task_status.started(invite)
        await trio.sleep_forever()


@pytest.fixture(scope="module")
def invites(tmp_path_factory):
    """Provide the invite files of two running networks."""
    first, second = (partial(serve_network, tmp_path_factory.mktemp("founder")) for _ in range(2))
    with served(first) as first_invite, served(second) as second_invite:
        yield first_invite, second_invite


@pytest.fixture(autouse=True)
def own_routes(monkeypatch):
    monkeypatch.setattr(routes, "_moved", {})
    monkeypatch.setattr(locators, "_locators", {})


@pytest.fixture
def visible_tokens(tmp_path, monkeypatch):
    """Collect every token that another process could have read from the settings of the home `tmp_path`."""
    tokens = set()
    write = membership.write_atomically

    def write_and_read(path, *arguments, **options):
        write(path, *arguments, **options)
        if path == tmp_path / SETTINGS_FILE:
            tokens.add(token_in_settings(tmp_path))

    monkeypatch.setattr(membership, "write_atomically", write_and_read)
    return tokens


def token_in_settings(home):
    return token_of(load_config(home).network["rpc"])


def own_token(home):
    return (home / TOKEN_FILE).read_text().split()[1]


def join_until(name, error, home, invite):
    """Switch to the invite's network, and raise `error` in place of writing the file `name`."""
    write = membership.write_atomically

    def write_or_fail(path, *arguments, **options):
        if path == home / name:
            raise error
        write(path, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(LocalError if isinstance(error, OSError) else Killed):
        patch.setattr(membership, "write_atomically", write_or_fail)
        join_network(home, invite, switch=True)


def test_the_settings_of_a_new_or_switching_home_never_have_the_invites_token(tmp_path, invites, visible_tokens):
    for invite in invites:
        visible_tokens.clear()
        join_network(tmp_path, invite, switch=True)
        assert visible_tokens == {own_token(tmp_path)}


def test_a_join_that_an_earlier_release_left_with_only_its_invite_is_completed(tmp_path, invites, visible_tokens):
    shutil.copy(invites[0], tmp_path / JOINED_INVITE_FILE)
    join_network(tmp_path, invites[0])
    assert visible_tokens == {own_token(tmp_path)}


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_founders_settings_never_have_the_invites_token(tmp_path, visible_tokens, is_open):
    async with create_network(tmp_path, is_open=is_open):
        assert visible_tokens == {own_token(tmp_path)}


async def test_a_studio_that_switches_to_its_new_group_stores_the_founders_token(
    tmp_path, invites, visible_tokens, monkeypatch, nursery
):
    async def start(_):
        pass

    shutil.copytree(invites[0].parent, NetworkFolder.of(tmp_path).path, ignore=shutil.ignore_patterns("chain"))
    setup = HomeSetup(tmp_path / "buyer", nursery, trio.Event())
    monkeypatch.setattr(setup, "start", start)
    await setup.create_group()
    assert visible_tokens == {STATE.operator_token}


@pytest.mark.parametrize(
    ("name", "error"),
    [
        (TOKEN_FILE, Killed()),
        (JOINED_INVITE_FILE, Killed()),
        *((name, OSError(errno.EIO, "I/O error")) for name in (TOKEN_FILE, JOINED_INVITE_FILE, SETTINGS_FILE)),
    ],
)
def test_a_home_whose_switch_is_interrupted_keeps_its_earlier_network(tmp_path, invites, name, error):
    invite = join_network(tmp_path, invites[0]).invite
    settings = load_config(tmp_path).network
    for _ in range(2):
        join_until(name, error, tmp_path, invites[1])
        assert joined_invite(tmp_path) == invite
        AddressFollower.of(tmp_path, settings["rpc"], parse_id(invite.program, field="program"))  # writes the settings
        assert load_config(tmp_path).network == settings


@pytest.mark.parametrize("has_network", [False, True])
@pytest.mark.parametrize("name", [TOKEN_FILE, JOINED_INVITE_FILE, SETTINGS_FILE])
def test_a_killed_join_can_be_repeated(tmp_path, invites, visible_tokens, name, has_network):
    if has_network:
        join_network(tmp_path, invites[0])
        visible_tokens.clear()
    join_until(name, Killed(), tmp_path, invites[1])
    assert join_network(tmp_path, invites[1], switch=has_network).invite == read_invite(invites[1])
    assert visible_tokens == {own_token(tmp_path)}
    membership.forget_membership(tmp_path)
    assert not list(tmp_path.glob("network.*"))
