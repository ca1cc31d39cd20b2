"""What each instruction of the program costs: bytes of its transaction, compute units, lamports; and a whole job of
one instalment.

Played on a local chain in this process, from one seed, so the figures are the same everywhere. Transactions offer a
priority fee, as on a busy cluster: their two compute-budget instructions are part of the size, not of the fee.

    .venv/bin/python benchmarks/program.py [--json]
"""

from __future__ import annotations

import argparse
import json
import random
import sys
from collections.abc import Sequence
from typing import Any

import trio
from reporting.store import store_result

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.policy import SendPolicy
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.limits import TRANSACTION_MAX_BYTES
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, Terms
from cyxnode.protocol.contract.draw import SIGNERS_MAX
from cyxnode.protocol.contract.statements import acceptance_message, approval_message, award_message, job_id, pool_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import JobId, Lamports, MicroCyx

CYX = 10**6
SOL = 10**9
POOL = pool_id("float32")
JOB_FEES_MAX_LAMPORTS = 50_000
WHOLE_JOB = ("start", "claim", "seat", "judge, close", "release")
SIGNATURE_LAMPORTS = 5_000


class Busy(DirectRpc):
    """A cluster on which others pay priority fees: one micro-lamport a unit."""

    policy = SendPolicy()

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        return [1]


class Play:
    """A buyer, a worker and fourteen jurors; every transaction is noted under its name."""

    def __init__(self, cluster: LocalChain) -> None:
        self.cluster = cluster
        self.rpc = Busy(cluster)
        self.keys = [KeyPair(bytes([number]) * 32) for number in range(1, 17)]
        self.by_id = {key.node_id: key for key in self.keys}
        self.ledgers = {key.node_id: LedgerClient(self.rpc, key, LOCAL_PROGRAM_ID) for key in self.keys}
        self.buyer, self.worker = self.keys[:2]
        self.rows: dict[str, dict[str, int]] = {}
        self.jobs = 0

    async def send(self, name: str, signer: KeyPair, *wished: ix.Instruction) -> None:
        signature = await self.ledgers[signer.node_id].submit(*wished)
        record = self.cluster.transaction(signature)
        assert record is not None
        lamports = record.fee // SIGNATURE_LAMPORTS * SIGNATURE_LAMPORTS
        self.rows[name] = {"bytes": len(record.raw), "compute_units": record.units, "lamports": lamports}

    async def contract(self) -> Contract:
        found = await self.ledgers[self.buyer.node_id].contract(job_id(self.buyer.node_id, self.jobs))
        assert found is not None
        return found

    def acceptance(self, contract: Contract) -> ix.Accept:
        message = acceptance_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, contract, 10)
        return ix.Accept(contract.job, 10, self.buyer.sign(message))

    def approval(self, contract: Contract) -> ix.Judge:
        claim = contract.claim
        network = (self.cluster.genesis_hash, LOCAL_PROGRAM_ID)
        assert claim is not None
        message = approval_message(*network, contract, claim.number, claim.units, claim.digest)
        return ix.Judge(contract.job, tuple((one, self.by_id[one].sign(message)) for one in claim.jury[:SIGNERS_MAX]))

    async def start(self) -> JobId:
        self.jobs += 1
        terms = Terms(
            number=self.jobs, pool=POOL, spec_hash=bytes(32), price=MicroCyx(50 * CYX), fee=MicroCyx(50_000), units=10,
            instalment=5, memory_mb=8, min_jury=3, judging_slots=4_500, last_slot=self.cluster.slot + 150,
            work_price=MicroCyx(50 * CYX), work_slots=9_000, judged_mflop=1, fetch_mb=1,
        )  # fmt: skip
        buyer = self.buyer
        worker = self.worker
        award = award_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, buyer.node_id, worker.node_id, terms)
        await self.send("start", worker, ix.Start(buyer.node_id, terms, buyer.sign(award)))
        return job_id(buyer.node_id, self.jobs)

    async def seated(self, job: JobId, number: int) -> Contract:
        await self.send("claim", self.worker, ix.Claim(job, number, 5, bytes(32)))
        self.cluster.advance(self.cluster.unix_s)
        await self.send("seat", self.worker, ix.Seat(job))
        return await self.contract()


async def _purses(play: Play) -> None:
    for key in play.keys:
        await play.rpc.request_airdrop(key.node_id, 10 * SOL)
        await play.rpc.request_tokens(key.node_id, 2_000 * CYX)
        await play.send("deposit", key, ix.Deposit(MicroCyx(1_500 * CYX), Lamports(SOL)))
        await play.send("stake", key, ix.Stake(500 * CYX))
        await play.send("check_in, a new place", key, ix.CheckIn(POOL, 8))
    await play.send("check_in", play.worker, ix.CheckIn(POOL, 8))
    await play.send("withdraw", play.worker, ix.Withdraw(MicroCyx(CYX), Lamports(1)))


async def _contracts(play: Play) -> None:
    play.cluster.advance(play.cluster.unix_s)  # registrations count from the next slot on
    job = await play.start()
    await play.send("judge", play.worker, play.approval(await play.seated(job, 1)))
    await play.send("judge, close", play.worker, play.approval(await play.seated(job, 2)), ix.Close(job))
    await play.send("release", play.buyer, ix.Release(job))
    job = await play.start()
    await play.send("notice", play.buyer, ix.Notice(job))
    await play.send("accept, close", play.worker, play.acceptance(await play.contract()), ix.Close(job))


async def measure() -> dict[str, Any]:
    """Name -> bytes, compute units and lamports, and what a whole job takes in fees."""
    cluster = LocalChain(random.Random(1).randbytes, now_unix_s=1_800_000_000)
    await ensure_genesis(cluster)
    play = Play(cluster)
    await _purses(play)
    await _contracts(play)
    rows = play.rows
    fees = sum(rows[name]["lamports"] for name in WHOLE_JOB)
    largest = max(row["bytes"] for row in rows.values())
    passed = fees <= JOB_FEES_MAX_LAMPORTS and largest <= TRANSACTION_MAX_BYTES
    return {"transactions": rows, "whole_job_lamports": fees, "passed": passed}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    found = trio.run(measure)
    store_result("program", found)
    if options.json:
        print(json.dumps(found, indent=1))
    else:
        print("| transaction | bytes | compute units | lamports |\n|---|---|---|---|")
        for name, row in found["transactions"].items():
            print(f"| {name} | {row['bytes']:,} | {row['compute_units']:,} | {row['lamports']:,} |")
        print(f"whole job: {found['whole_job_lamports']:,} lamports (at most {JOB_FEES_MAX_LAMPORTS:,})")
    return 0 if found["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
