"""An implementation of the `Ledger` port on the model, for tests that need a chain. Slots follow trio's clock."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from cyxnode.protocol.contract.accounts import Config, Contract, JurorRegistry, Purse, Waits, Wallet
from cyxnode.protocol.contract.instructions import CheckIn, Deposit, Instruction, Stake
from cyxnode.protocol.errors import ChainRejected
from cyxnode.protocol.units import JobId, Lamports, MicroCyx, NodeId
from cyxnode.simulation.world.clock import VirtualClock

from .program import SLOT_HASHES, Program, Refused, slot_hash

CYX = 1_000_000
SLOT_S = 0.4
CONFIG = Config(
    mint=bytes(32), treasury=NodeId(b"T" * 32), genesis=b"G" * 32, place_stake=MicroCyx(100 * CYX), waits=Waits()
)


@dataclass
class ModelChain:
    """One chain that several signers share."""

    program: Program = field(default_factory=lambda: Program(CONFIG))
    sent: list[tuple[NodeId, Instruction]] = field(default_factory=list)  # everything that was accepted
    former: dict[JobId, Contract] = field(default_factory=dict)  # that an earlier release's program has deleted
    changed: trio.Event = field(default_factory=trio.Event)

    def now(self) -> int:
        self.program.now = 1_000 + int(trio.current_time() / SLOT_S)
        return self.program.now

    def fund(self, key: NodeId, *, balance: int = 1_000 * CYX, stake: int = 0, pools: tuple[bytes, ...] = ()) -> None:
        """Fund a key's escrow account, and register it in `pools` for an hour from the current slot."""
        self.program.now = self.now() - 1
        instructions: list[Instruction] = [Deposit(MicroCyx(balance + stake), Lamports(10**8)), Stake(stake)]
        self.program.execute(key, [*instructions, *(CheckIn(pool, 64_000) for pool in pools)])
        self.now()


@dataclass
class ModelLedger:
    """The chain as seen by `signer`."""

    chain: ModelChain
    signer: NodeId

    @property
    def program(self) -> bytes:
        return self.chain.program.program

    slot_ms = round(1_000 * SLOT_S)
    poll_s = 0.0

    async def resume(self, journal) -> None:
        """Do nothing, because the model never lags."""

    async def finalized(self, waiting=None) -> None:
        """Do nothing, because the model's transactions are final immediately."""

    async def config(self) -> Config:
        return self.chain.program.config

    @property
    def restores(self) -> tuple[()]:
        return ()

    async def genesis(self) -> bytes:
        return self.chain.program.config.genesis

    async def unix_ms(self) -> int:
        await trio.lowlevel.checkpoint()
        return VirtualClock().unix_ms()

    async def slot(self) -> int:
        await trio.lowlevel.checkpoint()
        return self.chain.now()

    async def purse(self, owner: NodeId) -> Purse | None:
        await self.slot()
        return self.chain.program.purse(owner)

    async def roll(self, pool: bytes) -> JurorRegistry:
        await self.slot()
        return self.chain.program.roll(pool)

    async def contract(self, job: JobId) -> Contract | None:
        await self.slot()
        return self.chain.program.contracts.get(job)

    async def contracts(self, party: NodeId) -> tuple[Contract, ...]:
        await self.slot()
        return tuple(one for one in self.chain.program.contracts.values() if party in (one.worker, one.requester))

    async def former_contract(self, job: JobId) -> Contract | None:
        await self.slot()
        return self.chain.former.get(job)

    async def payment(self, contract: Contract) -> None:
        return None

    async def fee(self, signature: str) -> int | None:
        return 5_000

    async def slot_hash(self, slot: int) -> bytes | None:
        now = await self.slot()
        return slot_hash(slot) if now - SLOT_HASHES <= slot < now else None

    async def lamports_needed(self, transactions: int, signatures: int) -> int:
        return 5_000 * signatures

    async def wallet(self, owner: bytes) -> Wallet:
        await self.slot()
        return Wallet(10**9, MicroCyx(0))

    async def submit(self, *instructions: Instruction) -> str:
        await trio.sleep(SLOT_S / 2)
        self.chain.now()
        try:
            self.chain.program.execute(self.signer, instructions)
        except Refused as refusal:
            raise ChainRejected(f"refused: {refusal}") from None
        self.chain.sent += [(self.signer, one) for one in instructions]
        self.chain.changed.set()
        self.chain.changed = trio.Event()
        return f"transaction {len(self.chain.sent)}"
