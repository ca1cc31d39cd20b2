"""What each instruction of the program costs: bytes of its transaction, compute units, lamports; and a whole job.

Played on a local chain in this process, from one seed, so the figures are the same everywhere. Transactions offer a
price for haste, as on a busy cluster: their two compute-budget instructions are part of the size, not of the fee.

    .venv/bin/python benchmarks/program.py [--json]
"""

from __future__ import annotations

import argparse
import json
import random
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import trio

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.policy import SendPolicy
from cyxnode.ledger.cluster.cluster import LocalCluster
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.genesis import ensure_genesis
from cyxnode.ledger.limits import TRANSACTION_MAX_BYTES
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.accounts import Contract, Terms, Vote
from cyxnode.protocol.contract.draw import needed
from cyxnode.protocol.contract.statements import Kind, award_message, job_id, pool_id, verdict_message
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import JobId, Lamports, MicroCyx

CYX, SOL = 10**6, 10**9
POOL = pool_id("float32")
JOB_FEES_MAX_LAMPORTS = 50_000
WHOLE_JOB = ("start", "claim", "seat", "judge, accept, finish")
SIGNATURE_LAMPORTS = 5_000


class Busy(DirectRpc):
    """A cluster on which others pay for haste: one micro-lamport a unit."""

    policy = SendPolicy()

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        return [1]


class Play:
    """A buyer, a worker and fourteen jurors; every transaction is noted under its name."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.rpc = cluster, Busy(cluster)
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

    def message(self, contract: Contract, kind: Kind) -> bytes:
        return verdict_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, contract, kind)

    def acceptance(self, contract: Contract) -> ix.Accept:
        message = self.message(replace(contract, units=10), Kind.RIGHT)
        return ix.Accept(contract.job, 10, self.buyer.sign(message))

    def verdict(self, contract: Contract, kind: Kind) -> ix.Judge:
        message, count = self.message(contract, kind), needed(7, contract.draw, right=kind is Kind.RIGHT)
        return ix.Judge(
            contract.job, kind, tuple((juror, self.by_id[juror].sign(message)) for juror in contract.jury[:count])
        )

    async def start(self) -> JobId:
        self.jobs += 1
        terms = Terms(
            number=self.jobs, pool=POOL, spec_hash=bytes(32), price=MicroCyx(50 * CYX), fee=MicroCyx(50_000), units=10,
            memory_mb=8, slots=9_000, last_slot=self.cluster.slot + 150,
        )  # fmt: skip
        buyer, worker = self.buyer, self.worker
        award = award_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, buyer.node_id, worker.node_id, terms)
        await self.send("start", worker, ix.Start(buyer.node_id, terms, buyer.sign(award)))
        return job_id(buyer.node_id, self.jobs)

    async def seated(self) -> Contract:
        job = await self.start()
        await self.send("claim", self.worker, ix.Claim(job, 10, False, bytes(32)))
        return await self.seat()

    async def seat(self) -> Contract:
        self.pass_slots(1)
        await self.send("seat", self.worker, ix.Seat((await self.contract()).job))
        return await self.contract()

    def pass_slots(self, count: int) -> None:
        self.cluster.slot += count - 1
        self.cluster.advance(self.cluster.unix_s)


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
    seated = await play.seated()
    right = play.verdict(seated, Kind.RIGHT)
    await play.send("judge, accept, finish", play.worker, right, play.acceptance(seated), ix.Finish(seated.job))
    job = await play.start()
    await play.send("accept, finish", play.worker, play.acceptance(await play.contract()), ix.Finish(job))
    seated = await play.seated()
    play.pass_slots(4_500)
    await play.send("redraw", play.worker, ix.Redraw(seated.job))
    seated = await play.seat()
    await play.send("judge, 5 signatures", play.worker, play.verdict(seated, Kind.RIGHT))
    seated = await play.seated()
    await play.send("judge, 3 signatures", play.worker, play.verdict(seated, Kind.RIGHT))
    await play.send("object", play.buyer, ix.Object(seated.job, 1))
    seated = await play.seat()
    await play.send("judge, 5 signatures", play.buyer, play.verdict(seated, Kind.OVERLOOKED))
    await play.send("finish, 3 fined and 5 paid", play.buyer, ix.Finish(seated.job))
    seated = await play.seated()
    doubting, right = (play.verdict(seated, kind).signatures for kind in (Kind.INCONCLUSIVE, Kind.RIGHT))
    split = ix.JudgeInconclusive(seated.job, doubting[:1], right[1:])
    await play.send("judge_inconclusive, 3 signatures", play.worker, split)
    seated = await play.seated()
    await play.send("vote", play.by_id[seated.jury[0]], ix.CastVote(seated.job, Vote.WAITING))
    play.pass_slots(4_500)
    await play.send("evict", play.worker, ix.Evict(seated.job, list(play.by_id).index(seated.jury[-1])))
    await play.send("withdraw_claim", play.worker, ix.WithdrawClaim(seated.job))


async def measure() -> dict[str, Any]:
    """Name -> bytes, compute units and lamports, and what a whole job takes in fees."""
    cluster = LocalCluster(random.Random(1).randbytes, now_unix_s=1_800_000_000)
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
    found = trio.run(measure)
    if parser.parse_args().json:
        print(json.dumps(found, indent=1))
    else:
        print("| transaction | bytes | compute units | lamports |\n|---|---|---|---|")
        for name, row in found["transactions"].items():
            print(f"| {name} | {row['bytes']:,} | {row['compute_units']:,} | {row['lamports']:,} |")
        print(f"whole job: {found['whole_job_lamports']:,} lamports (at most {JOB_FEES_MAX_LAMPORTS:,})")
    return 0 if found["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
