"""Keeps the machine of a private chain awake while other members' providers need it."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass

import structlog
import trio

from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.policy import SendPolicy
from ...protocol.contract.statements import FLOAT32
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.ports.ledger import Ledger
from ...protocol.units import NodeId
from ...scheduler.contract.ports import registered_nodes
from ...scheduler.wire.supervision import plain_nursery
from ..sleep.inhibitor import SleepInhibitor
from .state import NetworkState

CONTRACTS_POLL_S = 30.0
log = structlog.get_logger()


@dataclass(slots=True)
class ChainActivity:
    """Watches the contracts of running providers. Those for which `is_local` is true hold sleep locks themselves."""

    ledger: Ledger
    is_local: Callable[[NodeId], bool]
    _has_work: bool = False
    _next_read_s: float = -math.inf

    async def has_work(self) -> bool:
        """Return whether a registered provider has an open contract, so that an abandoned one blocks no sleep."""
        if trio.current_time() >= self._next_read_s:
            self._next_read_s = trio.current_time() + CONTRACTS_POLL_S
            try:
                self._has_work = await self._read()
            except CyxError as error:
                log.warning("could not read the open contracts", cause=str(error))
        return self._has_work

    async def _read(self) -> bool:
        providers, _ = await registered_nodes(self.ledger, FLOAT32)
        for provider in providers:
            contracts = () if self.is_local(provider) else await self.ledger.contracts(provider)
            if any(contract.worker == provider and not contract.closed for contract in contracts):
                return True
        return False


@asynccontextmanager
async def keep_awake(
    state: NetworkState, key: KeyPair, program: NodeId, policy: SendPolicy, is_local: Callable[[NodeId], bool]
) -> AsyncIterator[str]:
    """Block sleep whenever the chain has work. Yields a warning if the system does not allow that."""
    if state.allow_sleep or state.cluster_rpc:
        yield ""
        return
    async with open_http_rpc(state.own_rpc, policy) as rpc, plain_nursery() as nursery:
        activity = ChainActivity(LedgerClient(rpc, key, program), is_local)
        inhibitor = SleepInhibitor("Other members' jobs need this machine's chain", activity.has_work)
        warning = await inhibitor.check_permission()
        nursery.start_soon(inhibitor.run)
        yield warning
        nursery.cancel_scope.cancel()
