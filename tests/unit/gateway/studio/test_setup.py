"""The first screen's invites, saved choices and menu entry."""

import html
import shlex
import textwrap
from contextlib import asynccontextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from cyxnode.client.network.invite import read_invite
from cyxnode.gateway.studio.setup import home_setup
from cyxnode.gateway.studio.setup.menu import set_menu_entry
from cyxnode.gateway.studio.setup.pasted_invite import read_pasted_invite
from cyxnode.protocol.errors import LocalError
from support.network.invite_world import SAMPLE, write_invite


@pytest.mark.parametrize(
    "mangle",
    [
        lambda text: f"Here it is:\n```toml\n{text}```\nSee you!",
        lambda text: text.replace("\n", " "),
        lambda text: text.replace(' "', "\u00a0\u201c").replace('"', "\u201d\u200b").replace("'", "\u2019"),
        lambda text: "\r\n".join(f"> {part}" for line in text.splitlines() for part in textwrap.wrap(line, 50)),
        html.escape,
    ],
)
def test_a_reformatted_invite_is_read_and_a_changed_one_is_refused(tmp_path, mangle):
    path = write_invite(tmp_path / "invite", SAMPLE, name="Ann's lab & co")
    assert read_pasted_invite(mangle(path.read_text()))[0] == read_invite(path)
    with pytest.raises(LocalError, match="changed after"):
        read_pasted_invite(mangle(path.read_text().replace("Ann", "Bob", 1)))


async def test_choices_are_restored_in_order_until_they_are_ended(tmp_path, monkeypatch, nursery):
    running = []

    @asynccontextmanager
    async def open_child(name, *_, waits):
        running.append(name)
        yield SimpleNamespace(process=SimpleNamespace(poll=lambda: None))
        running.remove(name)

    async def restart(previous):
        await previous.aclose()
        assert running == []
        setup = home_setup.HomeSetup(previous.folder, nursery, trio.Event())
        setup.resume()
        await wait_all_tasks_blocked()
        return setup

    monkeypatch.setattr(home_setup, "open_child", open_child)
    monkeypatch.setattr(home_setup.HomeSetup, "_wait_for_node", AsyncMock())
    (tmp_path / "buyer").mkdir()
    setup = home_setup.HomeSetup(tmp_path / "buyer", nursery, trio.Event())
    setup.begin("Starting", partial(setup.start, "trial"))
    with pytest.raises(LocalError, match="in progress"):
        setup.begin("Ending", setup.end_trial)
    await wait_all_tasks_blocked()
    setup = await restart(setup)
    assert running == ["trial"]
    (tmp_path / "studio-trial").mkdir()
    await setup.end_trial()
    assert not (tmp_path / "studio-trial").exists()
    await setup.start("trial")
    assert (tmp_path / "studio-trial").exists()
    await setup.end_trial()
    await setup.start("node")
    await setup.start("network")
    setup = await restart(setup)
    assert running == ["network", "node"]
    await setup.aclose()


def test_the_menu_entry_opens_this_home(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    set_menu_entry(tmp_path / "100% mine" / "buyer", enabled=True)
    (path,) = tmp_path.glob("applications/*.desktop")
    command = shlex.split(path.read_text().split("Exec=")[1].splitlines()[0])
    assert command[-5:] == ["studio", "--home", f"{tmp_path}/100%% mine", "--name", "buyer"]
    set_menu_entry(tmp_path, enabled=False)
    assert not path.exists()


async def test_an_intended_stop_is_remembered_until_the_node_runs_again(tmp_path, monkeypatch, nursery):
    monkeypatch.setattr(home_setup.HomeSetup, "_run", AsyncMock())
    (tmp_path / "buyer").mkdir()
    setup, restarted = (home_setup.HomeSetup(tmp_path / "buyer", nursery, trio.Event()) for _ in range(2))
    assert not setup.check_sharing_stopped()
    await setup.stop_sharing()
    assert restarted.check_sharing_stopped()
    with home_setup.NodeProcess(tmp_path / "node").claimed():
        assert not restarted.check_sharing_stopped()
    assert not restarted.check_sharing_stopped()
