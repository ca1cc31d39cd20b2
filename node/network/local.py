"""The group of one home that `cyxnode up --local` and `studio --local` run as child processes.

The network and the juror of `up --local` have a folder of their own inside the user's home, so the user's settings do
not reach them, and their chain and keys stay there across restarts. The user's home is a member only while they run.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Any

from ...client.config import NETWORK_FILE, load_config
from ...client.local.processes import ChildFailed, ChildProcess, open_child
from ...client.network.enrolment import HOME_KEY_FILE, home_key
from ...client.network.invite import Invite
from ...client.network.membership import MEMBERSHIP_FILES, forget_membership, joined_invite
from ...client.profile import MODELS_FOLDER, save_key
from ...common.files import make_home, write_atomically
from ...ledger.locks import FileLock
from ...protocol.errors import LocalError
from . import local_market

FOLDER = "local-network"
JUROR_OPTIONS = ("--display-name", "Local juror", "--judge-only")
_LOCK_FILE = "network.lock"
_FREE_PORTS = ("--rpc-port", "0", "--peer-port", "0")


async def start_group(stack: AsyncExitStack, home: Path, name: str = "Local network") -> ChildProcess:
    """Create or restart the private network in `home`, on its last ports if they are free."""
    command = ["network", "create", "--name", name, "--host", "127.0.0.1", "--listen", "127.0.0.1", "--no-upnp"]
    if load_config(home).network:
        with suppress(ChildFailed):
            return await stack.enter_async_context(open_child("network", command, home, isolated=True))
    return await stack.enter_async_context(open_child("network", [*command, *_FREE_PORTS], home, isolated=True))


async def start_node(stack: AsyncExitStack, home: Path, name: str, options: Sequence[str]) -> ChildProcess:
    command = ["run", "--name", name, "--listen", "127.0.0.1:0", "--allow-battery", *options]
    return await stack.enter_async_context(open_child(name, command, home, isolated=True))


def other_network(home: Path) -> Invite | None:
    """Return the invite of the network that the home has joined, unless that is its own local one."""
    invite = joined_invite(home)
    local_invite = joined_invite(home / FOLDER)
    return None if invite and local_invite and invite.fingerprint == local_invite.fingerprint else invite


def check_no_other_network(home: Path) -> None:
    """Raise LocalError if the home has joined a network, whose settings a local one would replace."""
    if (invite := other_network(home)) is not None:
        fix = "leave out --local to use that network; or use another --home, or run `cyxnode network leave` first"
        raise LocalError(f'{home} belongs to the network "{invite.name}"', field="local", fix=fix)


async def start_local_chain(stack: AsyncExitStack, home: Path) -> tuple[str, str | None]:
    """Start the home's local network without its nodes, and return its RPC URL and its program."""
    network_home = (home / FOLDER).absolute()
    if local_market.exists(network_home):
        return await local_market.start_chain(stack, network_home), None
    await start_group(stack, network_home)
    settings = load_config(network_home).network
    return settings["rpc"], settings["program"]


@asynccontextmanager
async def open_local_network(home: Path, juror_options: Sequence[str]) -> AsyncIterator[dict[str, Any]]:
    """Run the home's local network while the context is open, and yield the settings that its commands now use."""
    network_home = (home / FOLDER).absolute()
    make_home(home)
    make_home(network_home)
    async with AsyncExitStack() as stack:
        lock = FileLock(network_home / _LOCK_FILE)
        if not lock.acquire():
            fix = "add a node to it with `cyxnode up --name NAME`, without --local"
            raise LocalError(f"the local network of {home} is already running", field="local", fix=fix)
        stack.callback(lock.release)
        with suppress(FileExistsError):  # jurors can verify only the language models that they serve too
            (network_home / MODELS_FOLDER).symlink_to(Path("..") / MODELS_FOLDER)
        if local_market.exists(network_home):
            await local_market.start(stack, network_home, juror_options)
        else:
            if not (network_home / HOME_KEY_FILE).exists():  # With one key, both folders are one member.
                save_key(network_home / HOME_KEY_FILE, home_key(home))
            await start_group(stack, network_home)
            await start_node(stack, network_home, "juror", [*JUROR_OPTIONS, *juror_options])
        stack.callback(forget_local_settings, home)
        for name in reversed(MEMBERSHIP_FILES):
            if (network_home / name).exists():
                write_atomically(home / name, (network_home / name).read_bytes(), mode=0o600)
        yield dict(load_config(network_home).network)


def is_running(home: Path) -> bool:
    """Return whether any process is running the local network of `home`."""
    return FileLock(home / FOLDER / _LOCK_FILE).held_by_another()


def forget_local_settings(home: Path) -> None:
    """End the home's membership of its local network, but not that of a network which it has joined since."""
    with suppress(OSError, LocalError):
        is_in_local_group = joined_invite(home) is not None and other_network(home) is None
        if is_in_local_group or (home / NETWORK_FILE).read_bytes().startswith(local_market.HEADER.encode()):
            forget_membership(home)
