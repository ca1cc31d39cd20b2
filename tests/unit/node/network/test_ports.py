"""Nodes that start together choose different ports."""

import socket
from contextlib import ExitStack

import pytest

from cyxnode.node.network.hosting import prepare
from cyxnode.node.network.ports import reserved_port
from cyxnode.node.network.state import NetworkFolder, NetworkState

HOST = "127.0.0.1"


def test_a_port_that_is_bound_or_reserved_is_passed_over():
    with ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(3)]
        for (
            one
        ) in sockets:  # bound without listening: a server may share the port, and the kernel gives it to nobody else
            one.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            one.bind((HOST, 0))
        sockets[0].listen()
        ports = [one.getsockname()[1] for one in sockets]
        with reserved_port(HOST, ports) as a, reserved_port(HOST, ports) as b, reserved_port(HOST, ports) as c:
            assert (a, b, c) == (ports[1], ports[2], 0)
        assert stack.enter_context(reserved_port(HOST, ports)) == ports[1]


async def test_the_port_that_the_kernel_chooses_for_a_network_is_held_until_its_node_listens(tmp_path):
    state = NetworkState(
        name="lab", host=HOST, listen=HOST, rpc_port=0, peer_port=0, min_jurors=0, invite_path="a.invite", token=""
    )
    (folder := NetworkFolder.of(tmp_path)).path.mkdir()
    address = HOST, (await prepare(folder, state, policy=None, deploy=None)).peer_port
    with socket.socket() as other_socket, pytest.raises(OSError, match="in use"):
        other_socket.bind(address)
    socket.create_server(address).close()
