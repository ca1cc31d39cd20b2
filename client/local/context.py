"""`local_network`, which runs a temporary network on this machine.

As in `cyxnode demo`, a chain, a bootstrap node and staked nodes run as child processes in a temporary home. They stop
when the context exits or the parent process ends, even if it is killed.
"""

from __future__ import annotations

import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from ...common.screen import is_watched
from ...protocol.errors import LocalError
from ..account import NAME, Account, local_network_accounts
from ..loop import OpenContext, call, call_async, close_shared, keep_open
from ..profile import Profile
from ..seeds import SeedSources
from .network import NODES_MAX, DemoNetwork, open_network
from .temporary_home import temporary_home


class LocalNetwork:
    """A test network that `local_network` creates. In a notebook, use `start` and `stop` instead of `with`."""

    def __init__(self, nodes: int, log_line: Callable[[str], None], endpoint: str | None = None) -> None:
        self._count = nodes
        self._log_line = log_line
        self._endpoint = endpoint
        self._network: OpenContext[DemoNetwork] | None = None

    @property
    def home(self) -> Path:
        """The folder of the network's identities and logs. Only its results stay when the network stops."""
        return self._running_network.home

    @property
    def rpc(self) -> str:
        """The RPC URL of the network's chain."""
        return self._running_network.rpc

    @property
    def nodes(self) -> dict[str, str]:
        """The node ids, by node name."""
        return dict(self._running_network.nodes)

    def start(self) -> LocalNetwork:
        """Start the network and wait for all nodes. `Client`, `train` and `predict` use it until it stops."""
        call(self._start)
        return self

    def stop(self) -> None:
        """Stop all processes of the network."""
        call(self._stop)

    __enter__ = start

    def __exit__(self, *_: object) -> None:
        self.stop()

    async def __aenter__(self) -> LocalNetwork:
        await call_async(self._start)
        return self

    async def __aexit__(self, *_: object) -> None:
        await call_async(self._stop)

    @property
    def _running_network(self) -> DemoNetwork:
        if self._network is None:
            raise LocalError("is not running", field="network", fix="use it inside `with`, or call start()")
        return self._network.value

    async def _start(self) -> None:
        if self._network is not None:
            raise LocalError("is already running", field="network", fix="make another one")
        self._network = await keep_open(self._open())
        network = self._network.value
        profile = Profile(network.home, NAME, None, network.rpc, None)
        local_network_accounts.append(Account(profile, SeedSources(network.bootstrap), faucet=True))
        self._log_line(f"up; in a terminal: export CYXNODE_HOME={network.home} CYXNODE_RPC={network.rpc}")

    async def _stop(self) -> None:
        network = self._network
        self._network = None
        if network is None:
            return
        local_network_accounts[:] = [
            account for account in local_network_accounts if account.profile.home != network.value.home
        ]
        await close_shared(network.value.home)
        await network.close()

    @asynccontextmanager
    async def _open(self) -> AsyncIterator[DemoNetwork]:
        with temporary_home(self._log_line) as home:
            async with open_network(home, self._count, self._log_line, self._endpoint) as network:
                yield network


def local_network(nodes: int = 5, *, endpoint: str | None = None) -> LocalNetwork:
    """Run a complete network with test funds on this machine, as a context manager for `with` or `async with`.

    One of the `nodes` works on a job and the others verify it. With a single node, work is not verified.
    Results and adapters stay at their paths afterwards, in `local-homes/` of your cyxnode home.
    With `endpoint="public"` its chain behaves like a public RPC endpoint; see `cyxnode chain run --endpoint`.

    >>> with cyxnode.local_network() as network:
    ...     print(cyxnode.Client().balance())
    500.000000 CYX, 1.000000000 SOL
    """
    if not 1 <= nodes <= NODES_MAX:
        raise LocalError(f"{nodes} nodes are not allowed", field="nodes", fix=f"give 1 to {NODES_MAX}")
    return LocalNetwork(nodes, _status_printer(), endpoint)


def _status_printer() -> Callable[[str], None]:
    """Return a function that prints a line with the elapsed time to standard error, if a user is watching."""
    if not is_watched():
        return lambda line: None
    start_s = time.monotonic()
    return lambda line: print(f"{time.monotonic() - start_s:7.2f} s  {line}", file=sys.stderr)
