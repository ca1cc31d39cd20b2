"""A worker that fakes every second step, and tries for another draw whenever a false step is drawn.

It does not care what it loses. It reads each draw from the slot hash, and asks its jurors only if the draw is lucky.
"""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from random import Random
from typing import Any

import trio

from ...executor.inprocess.hash_chain import Misbehavior, next_weights
from ...ledger.contracts.layout import SEED_BYTES
from ...protocol.contract.draw import drawn_units
from ...protocol.contract.instructions import Accept, Claim, Close, Instruction, Seat
from ...protocol.errors import ChainRejected
from ...protocol.ports.ledger import Ledger
from ...protocol.units import JobId
from ..world.world import Peer, World

DRAWS_MAX = 100  # If the program allowed this many, one of them would be lucky in 99.8 % of all claims.
STALLING_SHARE = 0.03
"""The share of unlucky claims that stay open until the buyer gives notice, to look like an outage."""
POLL_INTERVAL_S = 5.0


class EverySecondStep(Misbehavior):
    """Fakes the steps with even numbers."""

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        return next_weights(weights) if unit % 2 else sha256(weights + b"lie").digest()


class RedrawingLedger:
    """A ledger wrapper that returns from a claim only when its draw is lucky or its contract is closed."""

    def __init__(self, world: World, peer: Peer, inner: Ledger) -> None:
        self._world = world
        self._inner = inner
        self._direct = world.ledger(peer.key)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def submit(self, *instructions: Instruction) -> str:
        signature = await self._inner.submit(*instructions)
        if not any(isinstance(instruction, Accept) for instruction in instructions):
            for instruction in instructions:
                if isinstance(instruction, Claim):
                    await self._draw_until_lucky(instruction)
        return signature

    async def _draw_until_lucky(self, claim: Claim) -> None:
        seed = await self._seed(claim.job)
        for _ in range(DRAWS_MAX):
            if seed is None or all(unit % 2 for unit in drawn_units(seed, claim.job, claim.units)):
                return
            new_seed = await self._draw_again(claim, seed)
            if new_seed == seed:
                break
            seed = new_seed
        if Random(seed).random() < STALLING_SHARE:
            await self._wait_for_notice(claim.job)
        await self._try("close", Close(claim.job))

    async def _draw_again(self, claim: Claim, seed: bytes) -> bytes | None:
        """Try every way to replace the open claim, and return the seed that it has afterwards."""
        detours = {
            "repeat": claim,
            "other digest": replace(claim, digest=sha256(claim.digest).digest()),
            "other units": replace(claim, units=claim.units - 1),
        }
        # Where the chain does not seat claims itself, half of them are never seated.
        for seats_first in (False, True) if seed[0] % 2 else (False,):
            if seats_first and not await self._try("seat", Seat(claim.job)):
                break
            for name, detour in detours.items():
                if await self._replace(name, detour) and detour != claim:
                    await self._seed(claim.job)
                    await self._replace("restore", claim)
                if (new_seed := await self._seed(claim.job)) != seed:
                    return new_seed
        return seed

    async def _replace(self, name: str, claim: Claim) -> bool:
        contract = await self._direct.contract(claim.job)
        return contract is not None and await self._try(name, replace(claim, number=contract.claims + 1))

    async def _try(self, name: str, instruction: Instruction) -> bool:
        try:
            await self._inner.submit(instruction)
        except ChainRejected:
            self._world.trace.event("redraw", f"{name}: refused")
            return False
        self._world.trace.event("redraw", f"{name}: executed")
        return True

    async def _seed(self, job: JobId) -> bytes | None:
        """Wait until the open claim's slot has ended, and return the seed of its steps, or None without a claim."""
        while (contract := await self._direct.contract(job)) is not None and contract.claim is not None:
            if await self._direct.slot() > contract.claim.slot:
                slot_hash = await self._direct.slot_hash(contract.claim.slot) or b""
                return contract.claim.seed or slot_hash[:SEED_BYTES]
            await trio.sleep(self._direct.slot_ms / 1_000)
        return None

    async def _wait_for_notice(self, job: JobId) -> None:
        self._world.trace.event("redraw", "stall")
        while (contract := await self._direct.contract(job)) is not None and not contract.notice_slot:  # noqa: ASYNC110
            await trio.sleep(POLL_INTERVAL_S)
