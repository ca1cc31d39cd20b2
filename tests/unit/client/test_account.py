"""Tests how the Python API selects its account."""

from __future__ import annotations

from pathlib import Path

import pytest

from cyxnode.client.account import Account, find_account, local_network_accounts
from cyxnode.client.profile import DEFAULT_RPC, Profile
from cyxnode.client.seeds import SeedSources
from support.harness.command_line import SETTINGS


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in SETTINGS:
        monkeypatch.delenv(f"CYXNODE_{name}", raising=False)
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    return tmp_path


def test_the_default_is_the_home_and_the_local_chain(home: Path) -> None:
    found = find_account()
    assert found == Account(Profile(home, "requester", None, DEFAULT_RPC, None), SeedSources())
    assert found.folder == home / "requester"


def test_arguments_override_the_environment_which_overrides_the_file(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (home / "config.toml").write_text('bootstrap = ["/file"]\n[submit.train]\nrpc = "http://file"\nname = "other"\n')
    found = find_account()
    assert (found.profile.rpc, found.profile.name, found.bootstrap.bootstrap) == ("http://file", "other", ("/file",))
    monkeypatch.setenv("CYXNODE_RPC", "http://environment")
    monkeypatch.setenv("CYXNODE_BOOTSTRAP", "/one /two")
    found = find_account()
    assert (found.profile.rpc, found.bootstrap.bootstrap) == ("http://environment", ("/one", "/two"))
    assert find_account(rpc="http://word", bootstrap=["/three"]).bootstrap.bootstrap == ("/three",)


def test_an_open_local_network_is_the_default_unless_a_home_is_given(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = Account(Profile(home / "local", "requester", None, "http://local", None), SeedSources(("/a",)), faucet=True)
    monkeypatch.setattr("cyxnode.client.account.local_network_accounts", [*local_network_accounts, own])
    assert find_account() == own
    second = find_account(name="second")
    assert (second.profile.rpc, second.folder) == ("http://local", home / "local" / "second")
    assert find_account(home=home).profile.rpc == DEFAULT_RPC
