"""`network create --service` with a real first start, and a stand-in for systemd."""

import json
import socket
from contextlib import ExitStack

from cyxnode.client.network.membership import joined_invite
from cyxnode.common import systemd
from cyxnode.node.network.service import NetworkService
from cyxnode.node.network.state import NetworkFolder


def test_the_network_is_created_here_then_handed_to_systemd_until_it_is_stopped(command, home, tmp_path, monkeypatch):
    folder = NetworkFolder.of(home)
    service = NetworkService(home)
    verbs = []

    def systemctl(verb, *_, check=True):
        verbs.append(verb)
        if verb == "restart":  # the unit's process needs the lock and the ports of the first start
            running.enter_context(folder.locked())
            for port in folder.require().ports:
                running.enter_context(socket.create_server(("127.0.0.1", port)))
        return "SubState=running"

    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setattr(systemd, "_systemctl", systemctl)
    with ExitStack() as running:
        ports = ("--rpc-port", "0", "--peer-port", "0")
        result = command("network", "create", "--service", "--host", "127.0.0.1", *ports, "--json")
    assert result.code == 0, result.err
    ready = json.loads(result.out)
    assert (ready["service"], ready["fingerprint"]) == (service.unit, joined_invite(home).fingerprint)
    assert verbs[-2:] == ["enable", "restart"] and service.path.exists()
    assert "stopped the network" in command("network", "stop").out
    assert "disable" in verbs and not service.path.exists() and folder.load() is not None
