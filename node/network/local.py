"""The network of `cyxnode up --local`: a chain, a bootstrap node and three jurors, as child processes.

They have a home of their own inside the user's, so the user's settings do not reach them, and their chain and keys
stay there across restarts. While they run, the user's home has a `network.toml` that points every command to them.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

from ...client.config import NETWORK_FILE, load_config
from ...client.local.models import FOLDER as MODELS_FOLDER
from ...client.local.network import DemoNetwork, start_nodes
from ...client.local.processes import ChildProcess, open_child
from ...client.network.invite import toml_lines
from ...client.network.membership import joined_invite
from ...common.files import write_atomically
from ...ledger.locks import FileLock
from ...p2p.addresses import parse_address
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.errors import LocalError
from .ports import can_bind

FOLDER = "local-network"
_LOCK_FILE = "network.lock"
_HEADER = "# Written by `cyxnode up --local`, and removed when it stops.\n"


def check_no_other_network(home: Path) -> None:
    """Raise LocalError if the home has joined a network, whose settings a local one would replace."""
    if (invite := joined_invite(home)) is not None:
        fix = "use another --home, or run `cyxnode network leave` first"
        raise LocalError(f'{home} belongs to the network "{invite.name}"', field="local", fix=fix)


def open_local_chain(home: Path, port: int = 0) -> AbstractAsyncContextManager[ChildProcess]:
    """Start only the local network's chain, without its bootstrap node and jurors."""
    network_home = (home / FOLDER).absolute()
    return open_child(
        "chain", ["chain", "run", "--home", str(network_home), "--port", str(port)], network_home, isolated=True
    )


@asynccontextmanager
async def open_local_network(home: Path, juror_options: Sequence[str]) -> AsyncIterator[DemoNetwork]:
    """Run the home's local network while the context is open, reusing its last ports if they are free."""
    network_home = (home / FOLDER).absolute()
    network_home.mkdir(mode=0o700, parents=True, exist_ok=True)
    async with AsyncExitStack() as stack:
        lock = FileLock(network_home / _LOCK_FILE)
        if not lock.acquire():
            fix = "add a node to it with `cyxnode up --name NAME`, without --local"
            raise LocalError(f"the local network of {home} is already running", field="local", fix=fix)
        stack.callback(lock.release)
        with suppress(FileExistsError):  # jurors can verify only the language models that they serve too
            (network_home / MODELS_FOLDER).symlink_to(Path("..") / MODELS_FOLDER)
        chain_port, bootstrap_port = _last_ports(network_home)
        rpc = (await stack.enter_async_context(open_local_chain(home, chain_port))).facts["url"]
        (network_home / NETWORK_FILE).unlink(missing_ok=True)
        common = ["--home", str(network_home), "--rpc", rpc]
        arguments = ["bootstrap", "run", *common, "--listen", f"127.0.0.1:{bootstrap_port}"]
        bootstrap = await stack.enter_async_context(open_child("bootstrap", arguments, network_home, isolated=True))
        addresses = bootstrap.facts["addresses"]
        settings = {"rpc": rpc, "bootstrap": addresses, "faucet": True, "min_jurors": JURORS_MIN}
        text = (_HEADER + toml_lines(settings)).encode()
        write_atomically(network_home / NETWORK_FILE, text)
        options = {f"juror{number + 1}": [*common, "--judge-only", *juror_options] for number in range(JURORS_MIN)}
        jurors = await start_nodes(stack, network_home, options)
        write_atomically(home / NETWORK_FILE, text)
        stack.callback(forget_local_settings, home)
        yield DemoNetwork(network_home, rpc, tuple(addresses), {child.name: child.facts["node"] for child in jurors})


def is_running(home: Path) -> bool:
    """Return whether any process is running the local network of `home`."""
    return FileLock(home / FOLDER / _LOCK_FILE).held_by_another()


def forget_local_settings(home: Path) -> None:
    """Remove the `network.toml` of a local network, but not one that joining has written since."""
    path = home / NETWORK_FILE
    with suppress(OSError):
        if path.read_bytes().startswith(_HEADER.encode()):
            path.unlink()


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
