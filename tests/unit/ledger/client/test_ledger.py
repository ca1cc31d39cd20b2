"""LedgerClient against the real program: a whole job, account reads and error messages."""

from __future__ import annotations

import pytest
import trio

from cyxnode.client.world import SystemRandomness
from cyxnode.ledger.client.chain_memory import ChainMemory
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.journal import MemoryJournal
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import FLOAT32 as POOL
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainRejected, LocalError
from cyxnode.protocol.units import Lamports, MicroCyx
from support.chain.jury_draw import jury
from support.chain.ledger_town import BUYER, KEYS, WORKER, Town
from support.chain.ledger_world import CYX, SOL, founded, make_cluster, open_ledger


@pytest.fixture
async def town() -> Town:
    cluster = await founded()
    return await Town.open(cluster, DirectRpc(cluster))


async def test_two_identical_deposits_in_a_row_both_count(town: Town, autojump_clock: object) -> None:
    """Two identical deposits with the same blockhash would be a single transaction."""

    async def pass_time() -> None:
        while True:
            await trio.sleep(0.4)
            town.pass_slot()

    deposit = ix.Deposit(MicroCyx(0), Lamports(7))
    before = await town.buyer.purse(BUYER.node_id)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(pass_time)
        assert await town.buyer.submit(deposit) != await town.buyer.submit(deposit)
        nursery.cancel_scope.cancel()
    after = await town.buyer.purse(BUYER.node_id)
    assert before is not None and after is not None
    assert after.lamports - before.lamports == 14


async def test_equal_deposits_of_two_processes_on_one_blockhash_both_count(town):
    before = await town.buyer.purse(BUYER.node_id)
    for _ in range(2):
        client = LedgerClient(DirectRpc(town.cluster), BUYER, LOCAL_PROGRAM_ID, SystemRandomness())
        await client.submit(ix.Deposit(MicroCyx(0), Lamports(7)))
    assert (await town.buyer.purse(BUYER.node_id)).lamports - before.lamports == 14


async def test_a_contract_is_read_from_its_start_until_it_is_released(town: Town) -> None:
    contract = await town.start()
    assert await town.buyer.contracts(WORKER.node_id) == await town.worker.contracts(BUYER.node_id) == (contract,)
    seated = await town.claim(contract.job)
    slot_hash = await town.buyer.slot_hash(seated.claim.slot)
    assert seated.claim.jury == jury(slot_hash, seated, await town.buyer.roll(POOL)) != ()
    signers = await town.judge(seated)
    await town.worker.submit(ix.Close(contract.job))
    (closed,) = await town.buyer.contracts(BUYER.node_id)
    assert (closed.closed, closed.paid_units, closed.spent, closed.signers) == (True, 4, 20 * CYX, signers)
    await town.buyer.submit(ix.Release(contract.job))
    assert await town.buyer.contracts(BUYER.node_id) == ()
    assert await town.buyer.contract(contract.job) is await town.buyer.former_contract(contract.job) is None


async def test_a_closed_contract_is_remembered_only_by_its_buyer_until_it_is_released(town: Town) -> None:
    journals = MemoryJournal(), MemoryJournal()
    await town.buyer.resume(journals[0])
    await town.worker.resume(journals[1])

    def remembered():
        return [len(ChainMemory(journal, b"".join(town.network)).jobs) for journal in journals]

    job = (await town.start()).job
    assert remembered() == [1, 1]
    await town.worker.submit(ix.Close(job))
    assert remembered() == [1, 0]
    assert await town.worker.contracts(WORKER.node_id) == await town.buyer.contracts(BUYER.node_id) != ()
    assert remembered() == [1, 0]
    await town.buyer.submit(ix.Release(job))
    assert remembered() == [0, 0]


async def test_deposit_withdrawal_and_unstaking_update_the_balances(town: Town) -> None:
    me = BUYER.node_id
    await town.buyer.submit(ix.Withdraw(MicroCyx(30 * CYX), Lamports(SOL // 2)))
    assert (await town.buyer.wallet(me)).micro_cyx == 30 * CYX
    await town.buyer.submit(ix.Deposit(MicroCyx(10 * CYX), Lamports(7)), ix.Stake(-100 * CYX))
    purse = await town.worker.purse(me)
    assert purse is not None
    assert (purse.balance, purse.stake, purse.free_stake) == (1_080 * CYX, 200 * CYX, 100 * CYX)
    assert purse.lamports == SOL - SOL // 2 + 7


async def test_rejections_have_readable_messages(town: Town) -> None:
    contract = await town.start()
    with pytest.raises(ChainRejected, match="balance is too low") as caught:
        await town.buyer.submit(ix.Withdraw(MicroCyx(9_999 * CYX), Lamports(0)))
    assert caught.value.code == 163
    with pytest.raises(ChainRejected, match="only the contract's worker"):
        await town.buyer.submit(ix.Claim(contract.job, 1, 1, bytes(32)))
    with pytest.raises(ChainRejected, match="a signature does not verify"):
        await town.worker.submit(ix.Accept(contract.job, 1, bytes(64)))
    with pytest.raises(ChainRejected, match="released, or never started"):
        await town.worker.submit(ix.Close(job_id(BUYER.node_id, 77)))
    with pytest.raises(LocalError, match="is out of range"):
        await town.worker.submit(ix.Accept(contract.job, 2**32, bytes(64)))


async def test_a_transaction_is_atomic(town: Town) -> None:
    with pytest.raises(ChainRejected, match="free stake"):
        await town.buyer.submit(ix.Withdraw(MicroCyx(1), Lamports(0)), ix.Stake(-300 * CYX))
    assert (await town.buyer.wallet(BUYER.node_id)).micro_cyx == 0


async def test_missing_accounts_read_as_empty_and_a_missing_program_raises() -> None:
    cluster = await founded()
    ledger = LedgerClient(DirectRpc(cluster), BUYER, LOCAL_PROGRAM_ID)
    assert await ledger.purse(BUYER.node_id) is None
    assert (await ledger.roll(POOL)).places == ()
    assert await ledger.contract(job_id(BUYER.node_id, 1)) is None
    bare = LedgerClient(DirectRpc(make_cluster()), BUYER, LOCAL_PROGRAM_ID)
    with pytest.raises(LocalError, match="no initialised program"):
        await bare.config()


async def test_two_jurors_racing_for_one_registry_entry_both_register(
    town: Town, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first read of the loser is older than the winner's check-in."""
    waits = (await town.buyer.config()).waits
    late = KeyPair(b"l" * 32)
    faster = KeyPair(b"f" * 32)
    loser = await open_ledger(DirectRpc(town.cluster), late, stake=300 * CYX)
    winner = await open_ledger(DirectRpc(town.cluster), faster, stake=300 * CYX)
    town.cluster.slot += waits.check_in + waits.place_kept
    town.pass_slot()
    old = await loser.roll(POOL)
    await winner.submit(ix.CheckIn(POOL, 1))
    read = [old]
    real = loser.roll

    async def roll(pool: bytes) -> object:
        return read.pop() if read else await real(pool)

    monkeypatch.setattr(loser, "roll", roll)
    await loser.submit(ix.CheckIn(POOL, 1))
    places = (await real(POOL)).places
    assert [place.key for place in places[:2]] == [faster.node_id, late.node_id]
    assert len(places) == len(KEYS)
