"""The studio's key, port and sign-in."""

import os

import httpx
import pytest
import trio

from cyxnode.cli import sign_in
from cyxnode.cli.browser import has_browser
from cyxnode.gateway.cli.gateway.keys import keys_of
from cyxnode.gateway.cli.studio import studio
from cyxnode.gateway.cli.studio.access import KEY_FILE, KEY_NAME, listen, owner_key
from cyxnode.protocol.errors import LocalError
from support.harness.patience import HANG_S, until
from support.processes.commands import assert_one_line, in_process


def test_the_key_is_private_and_lasts_until_it_is_revoked_or_lost(tmp_path):
    folder = tmp_path / "buyer"
    keys = keys_of(tmp_path, "buyer")
    first = owner_key(folder)
    assert owner_key(folder) == first
    assert (folder / KEY_FILE).stat().st_mode & 0o777 == 0o600
    keys.remove(KEY_NAME)
    second = owner_key(folder)
    (folder / KEY_FILE).write_bytes(b"\xff")
    assert keys.authenticate(owner_key(folder)).sees_all
    assert keys.authenticate(first) is keys.authenticate(second) is None


async def test_only_the_default_port_falls_back_to_another(tmp_path):
    async with (await listen(tmp_path, 0))[0] as first, (await listen(tmp_path, None))[0] as second:
        port = first.socket.getsockname()[1]
        assert second.socket.getsockname()[1] != port
        with pytest.raises(LocalError, match="is in use"):
            await listen(tmp_path, port)


async def test_the_browser_gets_an_address_that_only_this_user_can_use_once(monkeypatch):
    link = "http://127.0.0.1:1/#key=cyx-secret"
    addresses = []
    monkeypatch.setattr(sign_in, "is_wsl2", lambda: False)
    monkeypatch.setattr(sign_in, "SIGN_IN_TIMEOUT_S", 2 * HANG_S)
    with trio.fail_after(HANG_S):  # The nursery ends only when the address is no longer served.
        async with trio.open_nursery() as nursery, httpx.AsyncClient(timeout=None) as http:
            nursery.start_soon(sign_in.sign_in, link, addresses.append)
            await until(lambda: addresses)
            assert "secret" not in addresses[0]
            assert (await http.get(addresses[0][:-1])).status_code == 403
            with monkeypatch.context() as patch:
                patch.setattr(os, "getuid", lambda: 54_321)
                assert (await http.get(addresses[0])).status_code == 403
            assert (await http.get(addresses[0])).headers["location"] == link


def test_over_ssh_only_a_named_browser_is_opened(monkeypatch):
    monkeypatch.setattr(os, "environ", {"DISPLAY": ":0"})
    assert has_browser()
    os.environ["SSH_CONNECTION"] = "any"
    assert not has_browser()
    os.environ["BROWSER"] = "forwarder"
    assert has_browser()


def test_a_local_network_needs_linux_and_no_other_network(tmp_path, monkeypatch):
    assert_one_line(in_process(tmp_path, "studio", "--local", "--rpc", "http://127.0.0.1:1"), "local", 2)
    assert_one_line(in_process(tmp_path, "studio", "--local", "--name", "node"), "name", 2)
    monkeypatch.setattr(studio, "is_linux", lambda: False)
    assert_one_line(in_process(tmp_path, "studio", "--local"), "platform", 2)
