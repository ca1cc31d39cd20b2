"""A simulated RPC endpoint with injected faults, which peers reach through the real JSON-RPC client."""

from __future__ import annotations

import math
from collections import defaultdict
from dataclasses import replace

from ...ledger.client.budget_store import BudgetStore
from ...ledger.client.json_rpc import JsonRpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.rate_limit import RateLimiter
from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
from ...ledger.deployment.founding import preset_upload
from ...ledger.deployment.genesis import ensure_genesis
from ...ledger.deployment.waits import rescale_waits
from ...ledger.endpoint.behavior import parse_behavior
from ...ledger.endpoint.endpoint import InMemoryTransport, PublicEndpoint
from ...ledger.local.chain import LocalChain
from ...protocol.contract.accounts import Waits
from ...protocol.envelope.identity import KeyPair
from ..plan import IDEAL_ENDPOINT, Plan


class SimulatedRpc:
    """The endpoint that all peers share. Each peer has its own address and a call budget that survives restarts."""

    def __init__(self, endpoint: PublicEndpoint) -> None:
        self.endpoint = endpoint
        self._budgets: defaultdict[str, BudgetStore] = defaultdict(BudgetStore)

    def ledger(self, address: str, key: KeyPair) -> LedgerClient:
        """Return a new chain client for a process that has just started."""
        limiter = RateLimiter("auto", self._budgets[address])
        rpc = JsonRpc(InMemoryTransport(self.endpoint, address), "the simulated endpoint", limiter=limiter)
        return LedgerClient(rpc, key, LOCAL_PROGRAM_ID)


async def deploy_chain(plan: Plan, cluster: LocalChain, waits: Waits) -> SimulatedRpc | None:
    """Deploy the Solana program, and return the plan's RPC endpoint if it has one.

    `waits` are rescaled so that they last equally long at any slot time.
    """
    preset_upload(cluster)
    if plan.endpoint_behavior == IDEAL_ENDPOINT:
        await ensure_genesis(cluster, waits=waits)
        return None
    behavior = parse_behavior(plan.endpoint_behavior)
    await ensure_genesis(cluster, waits=rescale_waits(waits, behavior.slot_ms or cluster.slot_ms), seats_claims=False)
    restarts = math.ceil(behavior.restarts / plan.haste) if plan.haste else 0
    return SimulatedRpc(PublicEndpoint(cluster, replace(behavior, restarts=restarts), plan.seed))
