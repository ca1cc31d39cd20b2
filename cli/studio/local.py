"""The network of `cyxnode studio --local`: a private chain, a worker and a juror, as child processes.

It is an ordinary private network with a home of its own. A restart therefore keeps its chain, keys and jobs, every
command works on it with --home, and the network that the user's home has joined is left alone.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager

from ...client.account import Account
from ...client.config import load_config
from ...client.local.processes import ChildFailed, open_child
from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...scheduler.wire.supervision import plain_nursery

NODES = {"node": ["--display-name", "Local worker"], "juror": ["--display-name", "Local juror", "--judge-only"]}
"""The options of each node, by identity. Only one sells, since two would offer the same GPU memory twice."""
_CREATE = ["network", "create", "--name", "Local studio", "--host", "127.0.0.1", "--listen", "127.0.0.1", "--no-upnp"]
_FREE_PORTS = ["--rpc-port", "0", "--peer-port", "0"]


@asynccontextmanager
async def open_local_network(profile: Profile, report: Callable[[str], None]) -> AsyncIterator[Account]:
    """Create or restart the network in the profile's home, and yield the account of its buyer."""
    home = profile.home
    async with AsyncExitStack() as stack:

        async def start_node(name: str) -> None:
            arguments = ["run", "--name", name, "--listen", "127.0.0.1:0", "--allow-battery", *NODES[name]]
            node = await stack.enter_async_context(open_child(name, arguments, home, isolated=True))
            report(f"{name} computes on {node.facts['device']}, sandbox {node.facts['sandbox']}")
            if problem := node.facts.get("gpu_problem"):
                report(f"warning: {problem} (fix: {node.facts.get('gpu_fix', 'run `cyxnode doctor`')})")

        report(f"starting the local network in {home}")
        ports = [] if load_config(home).network else _FREE_PORTS
        try:
            await stack.enter_async_context(open_child("network", [*_CREATE, *ports], home, isolated=True))
        except ChildFailed:  # Another program may have taken one of its ports since the last start.
            await stack.enter_async_context(open_child("network", [*_CREATE, *_FREE_PORTS], home, isolated=True))
        async with plain_nursery() as nursery:
            for name in NODES:
                nursery.start_soon(start_node, name)
        settings = load_config(home).network
        buyer = Profile(home, profile.name, None, settings["rpc"], settings["program"])
        yield Account(buyer, SeedSources(tuple(settings["bootstrap"])), faucet=True)
