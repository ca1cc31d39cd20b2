"""`--uninstall` removes what belongs to one installation, and `--purge` only a home."""

import os
import subprocess
import sys

import pytest

from cyxnode.cli.installation.home import delete_home, require_home
from cyxnode.client.profile import save_key
from cyxnode.common.desktop_entry import entry_path
from cyxnode.gateway.studio.setup.menu import set_menu_entry
from cyxnode.install import ENVIRONMENT_MARKER, HERE, InstallError
from cyxnode.node.process import NodeProcess
from cyxnode.protocol.envelope.identity import KeyPair


@pytest.fixture(autouse=True)
def private_menu(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / ".local/share"))


def test_services_menu_entry_and_environment_go_and_the_home_stays(installation, monkeypatch):
    monkeypatch.setattr(sys, "executable", str(installation.python))
    set_menu_entry(installation.home / "requester", enabled=True)
    installation.variables["UV_CACHE_DIR"] = str(installation.folder)
    output = installation.run("--uninstall")
    assert f"ran down --home {installation.home} --name node" in output
    assert os.listdir(installation.units) == os.listdir(installation.folder / "running") == ["cyxnode-other.service"]
    assert not installation.environment.exists() and not entry_path().exists()
    assert installation.home.exists() and f"{installation.home}: the home" in output
    assert f"{installation.folder}: a cache" in output


@pytest.mark.slow
def test_the_users_environment_and_another_installations_menu_entry_stay(installation):
    (installation.environment / ENVIRONMENT_MARKER).unlink()
    set_menu_entry(installation.home / "requester", enabled=True)
    installation.run("--uninstall")
    assert installation.versions().keys() == {"alpha", "beta", "libp2p"}
    assert entry_path().exists()


def test_nothing_is_removed_while_a_command_runs(installation):
    with installation.start_studio() as studio:
        assert f"cyxnode studio (process {studio.pid})" in installation.run("--uninstall", code=2)
    assert installation.service_log() == []


@pytest.mark.slow
def test_purging_warns_and_needs_a_confirmation(installation):
    (installation.home / "network/chain").mkdir(parents=True)
    (installation.environment / "notes.txt").touch()
    with NodeProcess(installation.home / "gpu").claimed():
        output = installation.run("--uninstall", "--purge", code=2)
    assert "network that you founded" in output and "down --unstake --name gpu" in output and "add --yes" in output
    keyboard, terminal = os.openpty()
    with open(keyboard, "wb", buffering=0) as keys, open(terminal) as stdin:
        keys.write(b"\n")
        assert "was not confirmed" in installation.run("--uninstall", "--purge", code=2, stdin=stdin)
    assert installation.service_log() == [] and installation.home.exists()
    installation.run("--uninstall", "--purge", "--yes")
    assert not installation.home.exists()
    assert os.listdir(installation.environment) == ["notes.txt"]


def test_a_folder_without_a_key_or_with_other_files_is_no_home(tmp_path, monkeypatch):
    (tmp_path / "models").mkdir()
    (tmp_path / "models/key.json").write_text("{}")
    with pytest.raises(InstallError, match="is not a cyxnode home"):
        require_home(tmp_path)
    save_key(tmp_path / "node/key.json", KeyPair.generate())
    (tmp_path / "thesis.tex").touch()
    with pytest.raises(InstallError, match=r"also holds thesis\.tex"):
        require_home(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(InstallError, match="holds your user folder"):
        require_home(tmp_path)


def test_a_real_home_is_recognized_and_deleted_once_it_is_not_in_use(tmp_path):
    subprocess.run(["tar", "-xf", HERE / "tests/releases/23177151/stored.tar.gz", "-C", tmp_path, "home"], check=True)
    home = tmp_path / "home"
    require_home(home)
    with NodeProcess(home / "node").claimed(), pytest.raises(InstallError, match="another program is using"):
        delete_home(home)
    delete_home(home)
    assert not home.exists()
