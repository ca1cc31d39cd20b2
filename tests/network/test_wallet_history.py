"""Reads the transaction history of each party to a job over HTTP, with its actions and amounts."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio
from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.client.json_rpc import JsonRpc
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.sender import sign
from cyxnode.ledger.contracts.instructions import InstructionEncoder
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.runtime.addresses import LOCAL_MINT
from cyxnode.ledger.server.http import open_rpc_listeners, serve_rpc
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.ledger.wallet.faucet import request_tokens, transfer_tokens
from cyxnode.ledger.wallet.history import HistoryEntry, read_history
from cyxnode.ledger.wallet.movements import ContractHistory
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import Lamports, MicroCyx, base58
from support.chain.ledger_town import BUYER, WORKER
from support.chain.ledger_town import Town as Parties
from support.chain.ledger_world import CYX, SOL, founded, open_ledger


class Town:
    """A local chain with an HTTP client."""

    def __init__(self, cluster: LocalChain, rpc: JsonRpc) -> None:
        self.cluster = cluster
        self.rpc = rpc
        self.reader = LedgerClient(rpc, BUYER, LOCAL_PROGRAM_ID)

    async def history(self, address: bytes, **page: Any) -> list[HistoryEntry]:
        config = await LedgerClient(self.rpc, KeyPair.generate(), LOCAL_PROGRAM_ID).config()
        return await read_history(ContractHistory(self.rpc, LOCAL_PROGRAM_ID), address, config, **{"limit": 50, **page})

    async def ended_job(self) -> Contract:
        """A job with a repeated claim, a paid one, and one that is open when the worker closes."""
        parties = await Parties.open(self.cluster, self.rpc)
        job = (await parties.start()).job
        await parties.claim(job)
        await parties.judge(await parties.claim(job))
        await parties.buyer.submit(ix.Notice(job))
        await parties.claim(job, 1, seat=False)
        await parties.worker.submit(ix.Close(job))
        closed = await parties.buyer.contract(job)
        await parties.buyer.submit(ix.Release(job))
        return closed

    async def check_sums(self, *owners: bytes) -> None:
        for owner in (*owners, (await self.reader.config()).treasury):
            purse = await self.reader.purse(owner)
            entries = await self.history(owner)
            moved = [one for entry in entries for one in entry.moved]
            assert (sum(one.purse for one in moved), sum(one.stake for one in moved)) == (purse.balance, purse.stake)
            assert sum(entry.lamports for entry in entries) == (await self.reader.wallet(owner)).lamports


@pytest.fixture
async def town(nursery: trio.Nursery) -> AsyncIterator[Town]:
    cluster = await founded()
    listeners, port = await open_rpc_listeners("127.0.0.1", 0)
    methods = RpcMethods(cluster)

    def call(method: str, params: list[Any]) -> Any:
        """Each transaction in a slot of its own: a server lists no order between addresses within one."""
        result = methods.call(method, params)
        if method in ("sendTransaction", "requestAirdrop", "cyx_fundPurse"):
            cluster.advance(cluster.unix_s + 1)
        return result

    nursery.start_soon(serve_rpc, call, listeners)
    async with open_http_rpc(f"http://127.0.0.1:{port}") as rpc:
        yield Town(cluster, rpc)
    nursery.cancel_scope.cancel()


def history_lines(entries: list[HistoryEntry]) -> list[str]:
    """All lines, oldest first."""
    return [line for entry in reversed(entries) for line in entry.what]


async def amounts(town: Town, owner: bytes) -> list[str]:
    return [one.text for entry in reversed(await town.history(owner)) for one in entry.moved if one.text]


@pytest.mark.slow
async def test_each_partys_history_shows_its_part_in_a_job(town: Town) -> None:
    contract = await town.ended_job()
    assert (
        history_lines(await town.history(contract.signers[0]))[-1]
        == f"jurors approved a claim of job {base58(contract.job)}"
    )
    assert await amounts(town, contract.signers[0]) == ["earned 0.050000 CYX as a juror"]
    assert await amounts(town, BUYER.node_id) == [
        "locked 50.000000 CYX for the price and jurors' fees",
        "paid 20.000000 CYX, and 30.000000 CYX were refunded",
    ]
    locked = "locked {} CYX of the stake as a deposit".format
    lost = "lost the deposit of {} CYX for a claim that was not approved".format
    assert await amounts(town, WORKER.node_id) == [
        locked("6.866666"),
        f"{lost('6.866666')}, and {locked('6.866666')}",
        "earned 18.000000 CYX as the worker",
        locked("1.866666"),
        lost("1.866666"),
    ]
    await town.check_sums(BUYER.node_id, WORKER.node_id, contract.signers[0])


@pytest.mark.slow
async def test_acceptances_unverified_claims_and_shortfalls_add_up(town: Town) -> None:
    parties = await Parties.open(town.cluster, town.rpc)
    cheap = await parties.start(price=300_000)
    unverified = await parties.start(2, min_jury=0)
    await parties.judge(await parties.claim(cheap.job, 1))
    await parties.accept(await parties.claim(cheap.job, seat=False), 6)
    await parties.accept(cheap, 7)
    await parties.claim(unverified.job, seat=False)
    assert "because the jurors' fees exceeded the price" in (await amounts(town, WORKER.node_id))[1]
    await town.check_sums(WORKER.node_id)
    await parties.accept(await parties.claim(cheap.job, 3), 10)
    await town.check_sums(WORKER.node_id)


async def test_escrow_balance_and_wallet_are_distinguished(town: Town) -> None:
    ledger = await open_ledger(town.rpc, BUYER, stake=300 * CYX)
    await ledger.submit(ix.Withdraw(MicroCyx(30 * CYX), Lamports(7)))
    await ledger.submit(ix.Stake(-100 * CYX), ix.Deposit(MicroCyx(5 * CYX), Lamports(0)))
    deposited, withdrawn = (await town.history(BUYER.node_id))[:2]
    assert withdrawn.what[-1] == "withdrew 30.000000 CYX from the escrow balance" and withdrawn.micro_cyx == 30 * CYX
    assert deposited.what == ("unstaked 100.000000 CYX", "deposited 5.000000 CYX into the escrow balance")
    assert deposited.micro_cyx == -5 * CYX


async def test_money_that_others_send_is_found_although_they_do_not_name_the_wallet(town: Town) -> None:
    payer = WORKER
    receiver = BUYER.node_id
    await open_ledger(town.rpc, payer)
    await request_tokens(town.rpc, payer.node_id, 10 * CYX)
    for reference in "ab":
        await transfer_tokens(town.rpc, payer, LOCAL_MINT, receiver, CYX, reference=reference)
    first, second = reversed(await town.history(receiver))
    received = f"received 1.000000 CYX from {base58(payer.node_id)}"
    assert first.what == ("created the token account of this wallet", received)
    assert second.what == (received,)
    sent = (await town.history(payer.node_id))[0]
    assert sent.what == (f"sent 1.000000 CYX to {base58(receiver)}",)
    assert (sent.micro_cyx, sent.lamports) == (-CYX, -5_000)


@pytest.mark.slow
async def test_pages_join_without_gap_or_repetition(town: Town) -> None:
    contract = await town.ended_job()
    for address in (contract.requester, contract.signers[0]):
        whole = [entry.signature for entry in await town.history(address)]
        pages: list[str] = []
        while page := await town.history(address, limit=2, before=pages[-1] if pages else None):
            assert len(page) <= 2
            pages += [entry.signature for entry in page]
        assert pages == whole and len(set(whole)) == len(whole) >= 4


async def test_a_failed_transaction_says_why(town: Town) -> None:
    await open_ledger(town.rpc, BUYER)
    signer = Keypair.from_seed(BUYER.seed)
    program = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
    encoder = InstructionEncoder(program, BUYER.node_id, await town.reader.config())
    gift = transfer(TransferParams(from_pubkey=signer.pubkey(), to_pubkey=program, lamports=99 * SOL))
    for instructions in (encoder.encode([ix.Stake(-CYX)]), [gift]):
        town.cluster.advance(town.cluster.unix_s + 1)
        town.cluster.send(sign(instructions, [signer], town.cluster.latest_blockhash()[0]), preflight=False)
    poor, unstaked = (await town.history(BUYER.node_id))[:2]
    assert "free stake" in unstaked.error and unstaked.fee == 5_000
    assert unstaked.what == ("unstaked 1.000000 CYX",)
    assert "custom program error: 0x1" in poor.error and poor.lamports == -5_000


async def test_an_unused_address_has_an_empty_history(town: Town) -> None:
    assert await town.history(bytes([9] * 32)) == []
