"""`network backup` copies a chain that is in use, and `network restore` destroys nothing and accepts no damage."""

import json
import os
import sys
from contextlib import closing
from zipfile import ZipFile

import pytest
from click.testing import CliRunner

from cyxnode.cli.network.network import network
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.private.restoring import skip_lost_slots
from cyxnode.node.network.archive import MANIFEST
from cyxnode.node.network.registry import MemberRegistry
from cyxnode.node.network.state import NetworkFolder, NetworkState
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.members.enrolment import ListChange
from cyxnode.protocol.units import base58


def command(name, file, home, *flags):
    arguments = [name, str(file), "--home", str(home), "--json", *flags]
    return json.loads(CliRunner().invoke(network, arguments, catch_exceptions=False).stdout.splitlines()[-1])


def open_chain(home, now_unix_s=1_000):
    return closing(LocalChain(os.urandom, now_unix_s=now_unix_s, path=home / "network/chain"))


def create_and_back_up(home, file):
    """Create a network with the member eve, and back it up while its chain is open."""
    folder = NetworkFolder.of(home)
    with folder.locked(), open_chain(home) as chain:
        for role in ("program", "authority", "treasury"):
            folder.key(role)
        state = NetworkState(
            name="friends", host="", listen="127.0.0.1", rpc_port=1, peer_port=2, min_jurors=0, token="secret",
            invite_path="/gone/friends.invite", genesis=base58(chain.genesis_hash),
        )  # fmt: skip
        folder.save(state)
        registry = MemberRegistry(folder, state)
        registry.enrol(b"e" * 32, "eve")
        chain.advance(1_000)
        command("backup", file, home)
    return registry


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    file = tmp_path_factory.mktemp("backup") / "friends.zip"
    create_and_back_up(file.parent / "home", file)
    return file


@pytest.mark.parametrize(
    ("is_sqlite", "source"), [(False, "friends.zip"), (True, "friends.zip"), (False, "old/network")]
)
def test_a_network_is_restored_in_another_home(tmp_path, monkeypatch, is_sqlite, source):
    if is_sqlite:
        monkeypatch.setattr("cyxnode.ledger.local.store.has_plyvel", lambda: False)
    registry = create_and_back_up(tmp_path / "old", tmp_path / "friends.zip")
    assert command("restore", tmp_path / source, tmp_path / "new")["replaced"] is None
    folder = NetworkFolder.of(tmp_path / "new")
    state = folder.require()
    assert MemberRegistry(folder, state).chain_callers() == registry.chain_callers()
    assert folder.invite_path(state).parent == folder.path
    for path in (tmp_path / "friends.zip", folder.path, folder.path / "authority.json"):
        assert sys.platform == "win32" or path.stat().st_mode & 0o077 == 0
    skip_lost_slots(folder.path / "chain", 1_400)
    with open_chain(tmp_path / "new") as chain:
        assert base58(chain.genesis_hash) == state.genesis
        assert chain.slot > 1_000


def test_an_existing_network_is_only_moved_aside_and_its_removals_stay(tmp_path):
    home = tmp_path / "home"
    file = tmp_path / "friends.zip"
    folder = NetworkFolder.of(home)
    create_and_back_up(home, file).apply(ListChange(remove=b"e" * 32))
    with open_chain(home) as chain:
        chain.slot = 5_000
        chain.advance(1_000)
    with pytest.raises(LocalError, match="already holds a network"):
        command("restore", file, home)
    with folder.locked(), pytest.raises(LocalError, match="already running"):
        command("restore", file, home, "--replace")
    assert command("restore", file, home, "--replace")["replaced"] == str(home / "network.replaced-1")
    assert NetworkFolder(home / "network.replaced-1").require().name == "friends"
    assert "eve" not in MemberRegistry(folder, folder.require()).roster.names()
    skip_lost_slots(folder.path / "chain", 1_000)
    with open_chain(home) as chain:
        assert chain.slot > 5_001


@pytest.mark.parametrize(("name", "message"), [("friends.zip", "exists"), ("home/network/new.zip", "inside")])
def test_a_backup_overwrites_nothing(backup, name, message):
    with pytest.raises(LocalError, match=message):
        command("backup", backup.parent / name, backup.parent / "home")


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"authority.json": "[]"}, "does not match its hash"),
        ({"authority.json": None}, "authority.json"),
        ({MANIFEST: None}, "not a network's backup"),
        ({MANIFEST: '{"version": 2}'}, "format version 2"),
        ({MANIFEST: '{"version": 1, "sha256": {}}'}, "settings.json is missing"),
        ({MANIFEST: '{"version": 1, "sha256": {"../x": ""}}', "../x": ""}, "outside its folder"),
    ],
)
def test_a_damaged_backup_changes_nothing(backup, tmp_path, changes, message):
    with ZipFile(backup) as original, ZipFile(tmp_path / "damaged.zip", "w") as damaged:
        for name, content in ({name: original.read(name) for name in original.namelist()} | changes).items():
            if content is not None:
                damaged.writestr(name, content)
    home = backup.parent / "home"
    paths = set(home.rglob("*"))
    with pytest.raises(LocalError, match=message):
        command("restore", tmp_path / "damaged.zip", home, "--replace")
    assert set(home.rglob("*")) == paths
