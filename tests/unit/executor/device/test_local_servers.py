"""A model server's load is the node's while it works for the node, and the owner's otherwise."""

import socket
from types import SimpleNamespace

import psutil
import pytest

from cyxnode.executor.device.local_servers import is_local
from cyxnode.executor.device.usage import ForeignUsage
from cyxnode.extensions.serving.models.served import ServedModel
from cyxnode.extensions.serving.provider.serving import RegistryOnSlot


@pytest.mark.parametrize(
    ("host", "expected"), [("127.0.0.1", True), ("[::1]", True), ("LocalHost", True), ("gpu.example", False)]
)
def test_local_urls(host, expected):
    assert is_local(f"http://{host}:11434/v1") == expected


def test_a_server_is_exempt_only_while_the_node_uses_it():
    server_pid = psutil.Process().pid
    with socket.create_server(("127.0.0.1", 0)) as listener:
        record = SimpleNamespace(server=f"http://127.0.0.1:{listener.getsockname()[1]}")
        entry = ServedModel(SimpleNamespace(record=record), None)
        servers = RegistryOnSlot(SimpleNamespace(served=(entry,)), None)
        usage = ForeignUsage(lambda own_pids, since_us: float(server_pid not in own_pids), servers.used_servers)
        usage._read_own_cpu_s = lambda: ({}, 0.0)  # This process plays the server, and not the node.
        assert usage.look().card == 1
        entry.users = 1
        assert usage.look().card == 0
        entry.users = 0
        entry.used_s = 7.0
        assert [usage.look().card, usage.look().card] == [0, 1]
