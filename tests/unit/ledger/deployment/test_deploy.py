"""Deploying the program, in virtual time: resuming, upgrading, initialising and revoking the authority."""

from __future__ import annotations

from collections.abc import AsyncIterator
from dataclasses import replace

import pytest
import trio
from solders.instruction import Instruction
from trio.testing import MockClock

from cyxnode.ledger.client.rpc import TransactionFault
from cyxnode.ledger.client.sender import send_and_confirm
from cyxnode.ledger.deployment.deploy import (
    buffer_key,
    deploy_program,
    give_up_authority,
    install_or_upgrade,
    program_data,
    upload,
    verify_program,
    wait_for_slot_after,
)
from cyxnode.ledger.deployment.founding import (
    initialisation_cost,
    initialise_program,
    program_elf,
    read_config,
    require_mint,
)
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.limits import DEPLOY_CHUNK_BYTES, DEPLOY_PARALLEL_MAX
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.local.faucet import airdrop
from cyxnode.ledger.local_chain import tick
from cyxnode.ledger.runtime.addresses import LOCAL_MINT
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract.accounts import Config, Waits
from cyxnode.protocol.errors import ChainRejected, LocalError
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.units import MicroCyx, NodeId
from support.chain.ledger_world import SOL, START_S, lamports_of, make_cluster, wallet

PAYER = wallet("payer")
PROGRAM = wallet("program")
ELF = program_elf()
CHUNKS = -(-len(ELF) // DEPLOY_CHUNK_BYTES)
OTHER = ELF + bytes(5_000) + b"\1"  # the same program, with something else behind it: larger, and still a valid ELF


class PowerCut(Exception):
    """Simulates the death of the deploying process."""


class CountingRpc(DirectRpc):
    """Counts total and concurrent transactions, and raises PowerCut before transaction number `cut`."""

    def __init__(self, cluster: LocalChain) -> None:
        super().__init__(cluster)
        self.cluster = cluster
        self.sent = 0
        self.cut = -1
        self.under_way = self.most_under_way = 0

    async def send(self, transaction: bytes, *, since_slot: int = 0) -> str:
        if self.sent == self.cut:
            raise PowerCut
        self.sent += 1
        self.under_way += 1
        self.most_under_way = max(self.most_under_way, self.under_way)
        try:
            await trio.sleep(0.01)
            return await super().send(transaction, since_slot=since_slot)
        finally:
            self.under_way -= 1


@pytest.fixture
async def wire(nursery: trio.Nursery) -> AsyncIterator[CountingRpc]:
    """A chain with a mint and no program; slots tick; the payer has 3 SOL."""
    cluster = make_cluster()
    await ensure_genesis(cluster, bare=True)
    airdrop(cluster, bytes(PAYER.pubkey()), 3 * SOL)
    nursery.start_soon(tick, cluster, lambda: START_S)
    yield CountingRpc(cluster)
    nursery.cancel_scope.cancel()


async def program_runs(wire: CountingRpc) -> bool:
    """Return whether the deployed program rejects instruction 255 with our error code."""
    deployment = await program_data(wire, PROGRAM.pubkey())
    assert deployment is not None
    await wait_for_slot_after(wire, deployment.slot)
    with pytest.raises(TransactionFault) as caught:
        await send_and_confirm(wire, [Instruction(PROGRAM.pubkey(), b"\xff", [])], [PAYER])
    return bool(caught.value.error == {"InstructionError": [0, {"Custom": 100}]})


async def test_a_deployment_is_parallel_verified_and_done_once(wire: CountingRpc, autojump_clock: MockClock) -> None:
    progress: list[tuple[int, int]] = []
    transaction_count = await install_or_upgrade(
        wire, PAYER, PROGRAM, ELF, on_progress=lambda done, of: progress.append((done, of))
    )
    assert transaction_count == wire.sent == CHUNKS + 2
    assert 1 < wire.most_under_way <= DEPLOY_PARALLEL_MAX
    assert progress[0] == (0, CHUNKS) and progress[-1] == (CHUNKS, CHUNKS)
    deployment = await verify_program(wire, PROGRAM.pubkey(), ELF)
    assert deployment.authority == bytes(PAYER.pubkey())
    assert await program_runs(wire)
    before = wire.sent
    assert await install_or_upgrade(wire, PAYER, PROGRAM, ELF) == 0 and wire.sent == before


@pytest.mark.parametrize("cut", [0, 1, 10, CHUNKS, CHUNKS + 1])
async def test_an_interrupted_deployment_resumes_without_repeating_a_transaction(
    wire: CountingRpc, autojump_clock: MockClock, cut: int
) -> None:
    buffer = buffer_key(PAYER, PROGRAM.pubkey(), ELF)
    wire.cut = cut
    with pytest.raises(PowerCut):
        await deploy_program(wire, PAYER, PROGRAM, buffer, ELF)
    wire.cut = -1
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    assert wire.sent == CHUNKS + 2, "nothing was sent twice"
    assert await program_runs(wire)


async def test_verification_fails_for_different_or_missing_code(wire: CountingRpc, autojump_clock: MockClock) -> None:
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    with pytest.raises(ChainRejected, match="does not hold the code"):
        await verify_program(wire, PROGRAM.pubkey(), ELF[:-1] + b"\xff")
    with pytest.raises(ChainRejected, match="does not hold the code"):
        await verify_program(wire, wallet("nobody").pubkey(), ELF)


async def test_an_upgrade_needs_the_flag_and_may_grow_the_program(wire: CountingRpc, autojump_clock: MockClock) -> None:
    with pytest.raises(LocalError, match=r"upgrade: .* is not deployed here"):
        await install_or_upgrade(wire, PAYER, PROGRAM, ELF, upgrade=True)
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    with pytest.raises(LocalError, match=r"already deployed, with different code \(fix: add --upgrade"):
        await install_or_upgrade(wire, PAYER, PROGRAM, OTHER)
    await install_or_upgrade(wire, PAYER, PROGRAM, OTHER, upgrade=True)
    await verify_program(wire, PROGRAM.pubkey(), OTHER)
    assert await program_runs(wire)
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF, upgrade=True)
    await verify_program(wire, PROGRAM.pubkey(), ELF)
    assert await program_runs(wire)


async def test_only_the_authority_can_upgrade_and_nobody_after_revocation(
    wire: CountingRpc, autojump_clock: MockClock
) -> None:
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    other_key = wallet("stranger")
    airdrop(wire.cluster, bytes(other_key.pubkey()), SOL)
    with pytest.raises(LocalError, match=f"{PAYER.pubkey()} may"):
        await install_or_upgrade(wire, other_key, PROGRAM, OTHER, upgrade=True)
    with pytest.raises(TransactionFault):
        await give_up_authority(wire, other_key, PROGRAM.pubkey())
    await give_up_authority(wire, PAYER, PROGRAM.pubkey())
    assert (await verify_program(wire, PROGRAM.pubkey(), ELF)).authority is None
    with pytest.raises(LocalError, match="upgrade authority was revoked"):
        await install_or_upgrade(wire, PAYER, PROGRAM, OTHER, upgrade=True)
    assert await program_runs(wire)


async def test_missing_sol_is_reported_before_anything_is_sent(wire: CountingRpc, autojump_clock: MockClock) -> None:
    poor = wallet("poor")
    with pytest.raises(
        LocalError, match=r"payer: .* holds 0.0000 SOL, and 0\.2\d+ are missing \(fix: send it 0\.2"
    ) as caught:
        await install_or_upgrade(wire, poor, PROGRAM, ELF)
    assert wire.sent == 0
    missing = int(float(caught.value.fix.split()[2]) * SOL + 0.5)
    airdrop(wire.cluster, bytes(poor.pubkey()), missing)
    await install_or_upgrade(wire, poor, PROGRAM, ELF)
    assert lamports_of(wire.cluster, poor.pubkey()) < SOL // 100, "no more than it takes was asked for"


async def test_an_occupied_buffer_or_program_address_is_reported(wire: CountingRpc, autojump_clock: MockClock) -> None:
    buffer = buffer_key(PAYER, PROGRAM.pubkey(), ELF)
    other_key = wallet("stranger")
    airdrop(wire.cluster, bytes(other_key.pubkey()), SOL)
    await upload(wire, other_key, buffer, ELF[:100])
    with pytest.raises(LocalError, match=r"buffer: .* is in use"):
        await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    airdrop(wire.cluster, bytes(PROGRAM.pubkey()), SOL)
    with pytest.raises(LocalError, match=r"program: .* is an account of another kind"):
        await install_or_upgrade(wire, PAYER, PROGRAM, ELF)


def terms(wire: CountingRpc) -> Config:
    return Config(
        mint=LOCAL_MINT, treasury=NodeId(b"T" * 32), genesis=wire.cluster.genesis_hash, place_stake=MicroCyx(5 * MICRO),
        waits=Waits(),
    )  # fmt: skip


async def installed(wire: CountingRpc) -> None:
    """Install the program, and wait until it can be called."""
    await install_or_upgrade(wire, PAYER, PROGRAM, ELF)
    deployment = await program_data(wire, PROGRAM.pubkey())
    assert deployment is not None
    await wait_for_slot_after(wire, deployment.slot)


async def test_initialisation_stays_within_its_estimate_and_other_terms_are_refused(
    wire: CountingRpc, autojump_clock: MockClock
) -> None:
    await installed(wire)
    before = lamports_of(wire.cluster, PAYER.pubkey())
    config = terms(wire)
    assert await read_config(wire, PROGRAM.pubkey()) is None
    assert await initialise_program(wire, PAYER, PROGRAM.pubkey(), config)
    assert before - lamports_of(wire.cluster, PAYER.pubkey()) <= await initialisation_cost(wire)
    assert await read_config(wire, PROGRAM.pubkey()) == config
    assert not await initialise_program(wire, PAYER, PROGRAM.pubkey(), config)
    with pytest.raises(LocalError, match="different terms, which cannot be changed"):
        await initialise_program(wire, PAYER, PROGRAM.pubkey(), replace(config, place_stake=MicroCyx(1)))


async def test_an_invalid_mint_or_authority_is_reported(wire: CountingRpc, autojump_clock: MockClock) -> None:
    await require_mint(wire, LOCAL_MINT)
    with pytest.raises(LocalError, match=r"mint: .* is not a mint"):
        await require_mint(wire, bytes(PAYER.pubkey()))
    await installed(wire)
    with pytest.raises(TransactionFault, match=r"mint .*\(fix: "):
        await initialise_program(wire, PAYER, PROGRAM.pubkey(), replace(terms(wire), mint=bytes(PAYER.pubkey())))
    other_key = wallet("stranger")
    airdrop(wire.cluster, bytes(other_key.pubkey()), SOL)
    with pytest.raises(TransactionFault, match=r"authority .*\(fix: "):
        await initialise_program(wire, other_key, PROGRAM.pubkey(), terms(wire))
