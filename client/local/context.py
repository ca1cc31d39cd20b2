"""`local_network`: a network of this machine for the time that a program needs one.

It is the network of `cyxnode demo`: a real chain, a bootstrap node and nodes that stake, judge and are paid, as
processes in a home of their own. They end with the context, with the program, and when that is killed.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from ...common.screen import is_watched
from ...protocol.errors import LocalError
from ..account import NAME, Account, surrounding
from ..loop import OpenContext, call, call_async, close_shared, keep
from ..profile import Profile
from ..seeds import SeedSources
from .network import NODES_MAX, DemoNetwork, open_network


class LocalNetwork:
    """See `local_network`. `start` and `stop` do the same as `with`, for notebooks."""

    def __init__(self, nodes: int, say: Callable[[str], None], endpoint: str | None = None) -> None:
        self._count = nodes
        self._say = say
        self._endpoint = endpoint
        self._network: OpenContext[DemoNetwork] | None = None

    @property
    def home(self) -> Path:
        """The folder of the network's identities and logs. It is deleted when the network stops."""
        return self._open.home

    @property
    def rpc(self) -> str:
        """The RPC URL of the network's chain."""
        return self._open.rpc

    @property
    def nodes(self) -> dict[str, str]:
        """The node ids, by node name."""
        return dict(self._open.nodes)

    def start(self) -> LocalNetwork:
        """Returns when all nodes are up. `Client`, `train` and `predict` use this network until it stops."""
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
    def _open(self) -> DemoNetwork:
        if self._network is None:
            raise LocalError("is not running", field="network", fix="use it inside `with`, or call start()")
        return self._network.value

    async def _start(self) -> None:
        if self._network is not None:
            raise LocalError("is already running", field="network", fix="make another one")
        home = Path(tempfile.mkdtemp(prefix="cyxnode-"))
        try:
            self._network = await keep(open_network(home, self._count, self._say, self._endpoint))
        except BaseException:
            shutil.rmtree(home, ignore_errors=True)
            raise
        network = self._network.value
        profile = Profile(network.home, NAME, None, network.rpc, None)
        surrounding.append(Account(profile, SeedSources(network.bootstrap), faucet=True))
        self._say(f"up; in a terminal: export CYXNODE_HOME={network.home} CYXNODE_RPC={network.rpc}")

    async def _stop(self) -> None:
        network = self._network
        self._network = None
        if network is None:
            return
        surrounding[:] = [account for account in surrounding if account.profile.home != network.value.home]
        await close_shared(network.value.home)
        try:
            await network.close()
        finally:
            shutil.rmtree(network.value.home, ignore_errors=True)


def local_network(nodes: int = 5, *, endpoint: str | None = None) -> LocalNetwork:
    """Run a complete network with test funds on this machine, as a context manager for `with` or `async with`.

    Of its `nodes`, one works on a job and the others verify it; the work of a single one is not verified.
    With `endpoint="public"` its chain behaves like a public RPC endpoint; see `cyxnode chain run --endpoint`.

    >>> with cyxnode.local_network() as network:
    ...     print(cyxnode.Client().balance())
    500.000000 CYX, 1.000000000 SOL
    """
    if not 1 <= nodes <= NODES_MAX:
        raise LocalError(f"{nodes} nodes", field="nodes", fix=f"give 1 to {NODES_MAX}")
    return LocalNetwork(nodes, _teller(), endpoint)


def _teller() -> Callable[[str], None]:
    """Says lines on standard error, with the seconds since now, if somebody is there to read them."""
    if not is_watched():
        return lambda line: None
    began_s = time.monotonic()
    return lambda line: print(f"{time.monotonic() - began_s:7.2f} s  {line}", file=sys.stderr)
