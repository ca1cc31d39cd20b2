"""The systemd unit of `up --service`."""

import shutil
import subprocess

import pytest

from cyxnode.common import systemd
from cyxnode.node.network.provider_service import STOP_TIMEOUT_S, UserService
from cyxnode.node.network.service import NetworkService
from cyxnode.protocol.limits.deal import LEAVING_S
from support.harness.command_line import refused


@pytest.fixture
def service(tmp_path):
    return UserService(tmp_path / 'my 100% "home" $HOME\\x\n', "gpu 1")


def test_paths_are_quoted_and_only_known_variables_are_passed(service, tmp_path):
    text = service.text({"HTTPS_PROXY": "http://a%20b@proxy", "HF_TOKEN": "secret", "CYXNODE_RATE": "1"})
    assert f'"--home" "{tmp_path}/my 100%% \\"home\\" $$HOME\\\\x\\x0a" "--name" "gpu 1" "--keep-stake"\n' in text
    assert [line for line in text.splitlines() if "Environment" in line] == [
        'Environment="HTTPS_PROXY=http://a%%20b@proxy"'
    ]
    assert systemd.unit_command(text)[4:] == service.arguments
    assert "--yes" not in text and STOP_TIMEOUT_S > LEAVING_S
    assert service.unit != UserService(tmp_path, "gpu 1").unit


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_accepts_the_unit(service, tmp_path):
    (path := tmp_path / service.unit).write_text(service.text({"PATH": "/a b:/usr/bin"}))
    done = subprocess.run(["systemd-analyze", "verify", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0 and service.unit not in done.stderr, done.stderr


def test_without_systemd_nothing_is_set_up(command, home, monkeypatch):
    monkeypatch.setenv("PATH", str(home))
    refused(command("up", "--local", "--service"), "service", "systemctl is not installed")
    assert list(home.iterdir()) == []


def test_either_command_orders_the_node_unit_of_an_earlier_release(service, tmp_path, monkeypatch):
    verbs = []
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(systemd, "_systemctl", verbs.append)
    network = NetworkService(service.home)
    current_text = service.text({"TZ": "Asia/Tokyo"})
    (service.home / service.name).mkdir(parents=True)
    service.path.parent.mkdir(parents=True)
    service.path.write_text(current_text.replace(f"After={network.unit}\n", ""))
    assert f"\nBefore={service.unit}\n" in network.text({})
    assert service.update()
    assert service.path.read_text() == current_text
    assert not service.update()
    assert verbs == ["daemon-reload"]


def test_working_hours_keep_the_time_zone_of_the_shell(service):
    assert 'Environment="TZ=Asia/Tokyo"' in service.text({"TZ": "Asia/Tokyo"})
