"""A local chain that produces a block only when somebody looks, since a week has 1.5 million slots."""

from __future__ import annotations

from collections import deque
from random import Random

import trio
from solders.account import Account

from cyxnode.ledger.local.chain import LocalChain
from cyxnode.simulation.world.clock import START_S

SLOT_HASHES_KEPT = 4  # A claim needs its slot's hash only in the next slot, in which the chain seats it.


class OnDemandChain(LocalChain):
    """Follows virtual time at 400 ms a slot, and skips the empty slots between two accesses."""

    def __init__(self, seed: int) -> None:
        self._is_advancing = True
        self._has_new_transaction = False
        self._stopped_at_s: float | None = None
        self._off_s = 0.0
        super().__init__(Random(f"{seed}/world").randbytes, now_unix_s=START_S)
        self._slot_hashes = deque(self._slot_hashes, maxlen=SLOT_HASHES_KEPT)
        self._is_advancing = False

    @property
    def slot(self) -> int:
        self._catch_up()
        return self._slot

    @slot.setter
    def slot(self, slot: int) -> None:
        self._slot = slot

    def account(self, address: bytes) -> Account | None:
        self._catch_up()
        return super().account(address)

    def latest_blockhash(self) -> tuple[bytes, int]:
        self._catch_up()
        return super().latest_blockhash()

    def send(self, raw: bytes, *, preflight: bool = True) -> str:
        self._catch_up()
        self._has_new_transaction = True
        return super().send(raw, preflight=preflight)

    def stop(self) -> None:
        """Produce no slots until `restart`. As on a real private chain, the lost time is not caught up."""
        self._catch_up()
        self._stopped_at_s = trio.current_time()

    def restart(self) -> None:
        assert self._stopped_at_s is not None
        self._off_s += trio.current_time() - self._stopped_at_s
        self._stopped_at_s = None

    def _catch_up(self) -> None:
        if self._is_advancing or self._stopped_at_s is not None:
            return
        now_s = trio.current_time()
        due_slot = int(1_000 * (now_s - self._off_s) / self.slot_ms)
        self._is_advancing = True
        while self._slot < due_slot:
            if not self._has_new_transaction:
                self._slot = due_slot - 1
            self._has_new_transaction = False
            self.advance(START_S + int(now_s))
        self._is_advancing = False
