"""A payment is never made twice, even if messages are lost, delayed or repeated and servers lag.

Each seed is one run in virtual time. Copies of a transaction may arrive long after their sender has given up, and
statuses may come from a server that has not yet seen what has landed.
"""

from __future__ import annotations

import random
from contextlib import suppress

import pytest
import trio
from solders.system_program import TransferParams, transfer
from trio.testing import MockClock

from cyxnode.ledger.client.rpc import Blockhash, TransactionFault, TransactionStatus
from cyxnode.ledger.client.sender import send_and_confirm, signature_of
from cyxnode.ledger.client.transaction import TransactionRefused
from cyxnode.ledger.limits import BLOCKHASHES_MAX
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.errors import ChainUnreachable
from support.chain.ledger_world import SOL, START_S, lamports_of, make_cluster, wallet

pytestmark = pytest.mark.slow
SEEDS = 40
ALICE = wallet("alice").pubkey()
FAST_SLOT_S = 0.05  # Slots are this short so that blockhashes expire within the sender's timeout.
LATE_S = 1.5 * BLOCKHASHES_MAX * FAST_SLOT_S
OUTAGE_MAX_S = 12.0


class FaultyLine(DirectRpc):
    """Two servers behind one URL, on a connection that randomly loses, delays and repeats messages."""

    def __init__(self, cluster: LocalChain, nursery: trio.Nursery, draw: random.Random) -> None:
        super().__init__(cluster)
        self.cluster = cluster
        self._nursery = nursery
        self._draw = draw
        self._loss = draw.choice([0.0, 0.1, 0.4])
        self._late = draw.choice([0.05, 0.3])
        self._lag_slots = draw.choice([0, 20, 100])
        self._outage_until = trio.current_time() + draw.choice([0.0, OUTAGE_MAX_S])
        self.sent: set[bytes] = set()

    async def _travel(self) -> None:
        await trio.sleep(self._draw.expovariate(20))
        if self._draw.random() < self._loss:
            raise ChainUnreachable("lost")

    def _seen_slot(self) -> int:
        """Return the slot of a randomly chosen server."""
        return self.cluster.slot - self._draw.choice([0, self._lag_slots])

    async def send(self, transaction: bytes, *, since_slot: int = 0) -> str:
        self.sent.add(transaction)
        if self._draw.random() < self._late:
            self._nursery.start_soon(self._deliver_late, transaction)
        await self._travel()
        if self._seen_slot() < since_slot:
            raise ChainUnreachable("behind")
        if trio.current_time() < self._outage_until:
            return signature_of(transaction)  # taken and forwarded, as far as this server knows
        signature = await super().send(transaction)
        await self._travel()
        return signature

    async def _deliver_late(self, transaction: bytes) -> None:
        await trio.sleep(self._draw.uniform(0, LATE_S))
        with suppress(TransactionRefused):
            self.cluster.send(transaction)

    async def blockhash_expired(self, blockhash: Blockhash) -> int | None:
        await self._travel()
        return await super().blockhash_expired(blockhash)

    async def status(self, signature: str, *, since_slot: int = 0, signed_slot: int = 0) -> TransactionStatus | None:
        await self._travel()
        server_slot = self._seen_slot()
        if server_slot < since_slot:
            raise ChainUnreachable("behind")
        actual_status = await super().status(signature)
        return actual_status if actual_status is not None and actual_status.slot <= server_slot else None


async def fast_slots(cluster: LocalChain) -> None:
    while True:
        await trio.sleep(FAST_SLOT_S)
        cluster.advance(START_S)


async def pay_once(seed: int) -> tuple[str, int, int]:
    """Return the sender's reported outcome, the number of payments that landed, and that of signed transactions."""
    cluster = make_cluster(seed=seed)
    outcome = "landed"
    async with trio.open_nursery() as nursery:
        nursery.start_soon(fast_slots, cluster)
        line = FaultyLine(cluster, nursery, random.Random(seed))
        gift = TransferParams(from_pubkey=cluster.faucet.pubkey(), to_pubkey=ALICE, lamports=SOL)
        try:
            await send_and_confirm(line, [transfer(gift)], [cluster.faucet])
        except ChainUnreachable:
            outcome = "unknown"
        except TransactionFault:
            outcome = "failed"
        await trio.sleep(LATE_S)
        nursery.cancel_scope.cancel()
    return outcome, lamports_of(cluster, ALICE) // SOL, len(line.sent)


def test_a_payment_lands_at_most_once_and_reported_success_is_true() -> None:
    outcomes = []
    for seed in range(SEEDS):
        outcome, payments, signed_count = trio.run(pay_once, seed, clock=MockClock(autojump_threshold=0))
        assert payments <= 1, f"seed {seed}: paid {payments} times"
        assert outcome != "failed" and (outcome != "landed" or payments == 1), (
            f"seed {seed}: {outcome}, {payments} payments"
        )
        outcomes.append((outcome, payments, signed_count))
    assert sum(outcome == "landed" for outcome, _, _ in outcomes) > SEEDS // 2
    assert any(signed_count > 1 for _, _, signed_count in outcomes), (
        "no seed made a blockhash expire: the worlds are too kind"
    )
