"""Runs the local network of a home that used `up --local` before 0.6.0: a market with three jurors."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from urllib.parse import urlsplit

import tomli_w

from ...client.config import NETWORK_FILE, load_config
from ...client.local.network import start_nodes
from ...client.local.processes import open_child
from ...common.files import write_atomically
from ...p2p.addresses import parse_address
from ...protocol.contract.draw import JURORS_MIN
from .ports import can_bind

HEADER = "# Written by `cyxnode up --local`, and removed when it stops.\n"


def exists(network_home: Path) -> bool:
    return (network_home / "chain").exists()


async def start_chain(stack: AsyncExitStack, network_home: Path, port: int = 0) -> str:
    """Start only the chain, and return its URL."""
    command = ["chain", "run", "--home", str(network_home), "--port", str(port)]
    chain = await stack.enter_async_context(open_child("chain", command, network_home, isolated=True))
    return str(chain.facts["url"])


async def start(stack: AsyncExitStack, network_home: Path, juror_options: Sequence[str]) -> None:
    """Start the chain, the bootstrap node and the jurors, and write their settings into `network_home`."""
    chain_port, bootstrap_port = _last_ports(network_home)
    rpc = await start_chain(stack, network_home, chain_port)
    (network_home / NETWORK_FILE).unlink(missing_ok=True)
    common = ["--home", str(network_home), "--rpc", rpc]
    arguments = ["bootstrap", "run", *common, "--listen", f"127.0.0.1:{bootstrap_port}"]
    bootstrap = await stack.enter_async_context(open_child("bootstrap", arguments, network_home, isolated=True))
    addresses = bootstrap.facts["addresses"]
    settings = {"rpc": rpc, "bootstrap": addresses, "faucet": True, "min_jurors": JURORS_MIN}
    text = (HEADER + tomli_w.dumps(settings)).encode()
    write_atomically(network_home / NETWORK_FILE, text)
    options = {f"juror{number + 1}": [*common, "--judge-only", *juror_options] for number in range(JURORS_MIN)}
    await start_nodes(stack, network_home, options)


def _last_ports(network_home: Path) -> tuple[int, int]:
    """Return the previous ports of the chain and the bootstrap node, with 0 for a port that is now taken.

    Reusing them lets a gateway or notebook that is still open reconnect.
    """
    settings = load_config(network_home).network
    if not settings:
        return 0, 0
    chain = urlsplit(settings["rpc"]).port or 0
    bootstrap = parse_address(settings["bootstrap"][0]).port
    chain_is_free = can_bind("127.0.0.1", chain) and can_bind("127.0.0.1", chain + 1)  # the second is for websockets
    return chain if chain_is_free else 0, bootstrap if can_bind("127.0.0.1", bootstrap) else 0
