"""Measures the bytes, compute units and fee of each transaction of the Solana program, and the fees of a whole job.

The transactions run on a seeded local chain in this process, so the figures are the same everywhere. They offer a
priority fee, as on a busy cluster. Its two compute-budget instructions count for the size, but not for the fee.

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
from cyxnode.protocol.contract.statements import acceptance_message, approval_message, award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.pool_ids import pool_id
from cyxnode.protocol.units import JobId, Lamports, MicroCyx

CYX = 10**6
SOL = 10**9
POOL = pool_id("float32")
JOB_FEES_MAX_LAMPORTS = 50_000
WHOLE_JOB = ("start", "claim", "seat", "judge, close", "release")
SIGNATURE_LAMPORTS = 5_000


class BusyClusterRpc(DirectRpc):
    """An RPC client that reports a priority fee of one micro-lamport per compute unit."""

    policy = SendPolicy()

    async def prioritization_fees(self, addresses: Sequence[bytes]) -> list[int]:
        return [1]


class Scenario:
    """Sends the transactions of a buyer, a worker and fourteen jurors, and records the cost of each by name."""

    def __init__(self, cluster: LocalChain) -> None:
        self.cluster = cluster
        self.rpc = BusyClusterRpc(cluster)
        self.keys = [KeyPair(bytes([number]) * 32) for number in range(1, 17)]
        self.by_id = {key.node_id: key for key in self.keys}
        self.ledgers = {key.node_id: LedgerClient(self.rpc, key, LOCAL_PROGRAM_ID) for key in self.keys}
        self.buyer = self.keys[0]
        self.worker = self.keys[1]
        self.rows: dict[str, dict[str, int]] = {}
        self.jobs = 0

    async def send(self, name: str, signer: KeyPair, *instructions: ix.Instruction) -> None:
        signature = await self.ledgers[signer.node_id].submit(*instructions)
        record = self.cluster.transaction(signature)
        assert record is not None
        lamports = record.fee // SIGNATURE_LAMPORTS * SIGNATURE_LAMPORTS
        self.rows[name] = {"bytes": len(record.raw), "compute_units": record.units, "lamports": lamports}

    async def contract(self) -> Contract:
        contract = await self.ledgers[self.buyer.node_id].contract(job_id(self.buyer.node_id, self.jobs))
        assert contract is not None
        return contract

    def acceptance(self, contract: Contract) -> ix.Accept:
        message = acceptance_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, contract, 10)
        return ix.Accept(contract.job, 10, self.buyer.sign(message))

    def approval(self, contract: Contract) -> ix.Judge:
        claim = contract.claim
        network = (self.cluster.genesis_hash, LOCAL_PROGRAM_ID)
        assert claim is not None
        message = approval_message(*network, contract, claim.number, claim.units, claim.digest)
        return ix.Judge(
            contract.job, tuple((juror, self.by_id[juror].sign(message)) for juror in claim.jury[:SIGNERS_MAX])
        )

    async def start(self) -> JobId:
        self.jobs += 1
        terms = Terms(
            number=self.jobs,
            pool=POOL,
            spec_hash=bytes(32),
            price=MicroCyx(50 * CYX),
            fee=MicroCyx(50_000),
            units=10,
            instalment=5,
            memory_mb=8,
            min_jury=3,
            judging_slots=4_500,
            last_slot=self.cluster.slot + 150,
            work_price=MicroCyx(50 * CYX),
            work_slots=9_000,
            judged_mflop=1,
            fetch_mb=1,
        )
        buyer = self.buyer
        worker = self.worker
        award = award_message(self.cluster.genesis_hash, LOCAL_PROGRAM_ID, buyer.node_id, worker.node_id, terms)
        await self.send("start", worker, ix.Start(buyer.node_id, terms, buyer.sign(award)))
        return job_id(buyer.node_id, self.jobs)

    async def claim_and_seat(self, job: JobId, number: int) -> Contract:
        await self.send("claim", self.worker, ix.Claim(job, number, 5, bytes(32)))
        self.cluster.advance(self.cluster.unix_s)
        await self.send("seat", self.worker, ix.Seat(job))
        return await self.contract()


async def _send_funding_transactions(scenario: Scenario) -> None:
    for key in scenario.keys:
        await scenario.rpc.request_airdrop(key.node_id, 10 * SOL)
        await scenario.rpc.request_tokens(key.node_id, 2_000 * CYX)
        await scenario.send("deposit", key, ix.Deposit(MicroCyx(1_500 * CYX), Lamports(SOL)))
        await scenario.send("stake", key, ix.Stake(500 * CYX))
        await scenario.send("check_in, a new place", key, ix.CheckIn(POOL, 8))
    await scenario.send("check_in", scenario.worker, ix.CheckIn(POOL, 8))
    await scenario.send("withdraw", scenario.worker, ix.Withdraw(MicroCyx(CYX), Lamports(1)))


async def _send_contract_transactions(scenario: Scenario) -> None:
    scenario.cluster.advance(scenario.cluster.unix_s)  # registrations count from the next slot on
    job = await scenario.start()
    await scenario.send("judge", scenario.worker, scenario.approval(await scenario.claim_and_seat(job, 1)))
    await scenario.send(
        "judge, close", scenario.worker, scenario.approval(await scenario.claim_and_seat(job, 2)), ix.Close(job)
    )
    await scenario.send("release", scenario.buyer, ix.Release(job))
    job = await scenario.start()
    await scenario.send("notice", scenario.buyer, ix.Notice(job))
    await scenario.send("accept, close", scenario.worker, scenario.acceptance(await scenario.contract()), ix.Close(job))


async def measure() -> dict[str, Any]:
    """Return the cost of each transaction, and the total fees of a job with one instalment."""
    cluster = LocalChain(random.Random(1).randbytes, now_unix_s=1_800_000_000)
    await ensure_genesis(cluster, seats_claims=False)
    scenario = Scenario(cluster)
    await _send_funding_transactions(scenario)
    await _send_contract_transactions(scenario)
    rows = scenario.rows
    fees = sum(rows[name]["lamports"] for name in WHOLE_JOB)
    largest = max(row["bytes"] for row in rows.values())
    passed = fees <= JOB_FEES_MAX_LAMPORTS and largest <= TRANSACTION_MAX_BYTES
    return {"transactions": rows, "whole_job_lamports": fees, "passed": passed}


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    figures = trio.run(measure)
    store_result("program", figures)
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        print("| transaction | bytes | compute units | lamports |\n|---|---|---|---|")
        for name, row in figures["transactions"].items():
            print(f"| {name} | {row['bytes']:,} | {row['compute_units']:,} | {row['lamports']:,} |")
        print(f"whole job: {figures['whole_job_lamports']:,} lamports (at most {JOB_FEES_MAX_LAMPORTS:,})")
    return 0 if figures["passed"] else 1


if __name__ == "__main__":
    sys.exit(main())
