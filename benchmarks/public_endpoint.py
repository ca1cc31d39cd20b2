"""Runs jobs on real processes behind a rate-limited public RPC endpoint, all from one IP address.

Starts a local chain with `--endpoint public`, a bootstrap node and five nodes. A few jobs run alone, for the overhead
of a small job. Then four buyers run `cyxnode submit train` concurrently. Afterwards the buyers' transactions and
balances are read from the chain: a job counts as paid exactly once if it started one contract, that contract was
finished, and the buyer lost exactly what its receipts say.

The public endpoint delays confirmations, lags, drops transactions and limits the requests. With `--endpoint
commitment`, it only delays confirmations, and the five jobs that run alone give the published overhead of a small job.
The overhead is the time from a job's announcement to its payment, without the worker's trial and the training.

    .venv/bin/python benchmarks/public_endpoint.py [--jobs 20] [--at-once 4] [--alone 5] [--endpoint public]
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import shutil
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

import httpx2
import trio
from reporting.store import changed_options, store_result
from solders.pubkey import Pubkey

from cyxnode.cli.demo.examples import example_order
from cyxnode.cli.logs import configure_logs
from cyxnode.client.local.network import DemoNetwork, open_network
from cyxnode.client.profile import identity
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.past_transaction import read_transaction, signatures_and_slots
from cyxnode.ledger.client.rpc import FaucetRpc
from cyxnode.ledger.contracts.instructions import CONTRACT_AT, START
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID, contract_address, purse_address
from cyxnode.ledger.limits import SIGNATURES_PAGE_MAX
from cyxnode.ledger.wallet.faucet import request_airdrop, request_tokens
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.evidence.receipt import load_receipt, open_receipt
from cyxnode.protocol.limits.shared import MICRO

PROGRAM = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
FUNDS_MICRO_CYX = 500 * MICRO
Job = dict[str, Any]


def report_progress(line: str) -> None:
    print(line, file=sys.stderr, flush=True)


def job_overhead(timeline_ms: dict[str, int]) -> dict[str, int]:
    """Return the time from announcement to payment without the trial and the work, or nothing for an unpaid job."""
    if not {"announced", "awarded", "started", "claimed", "paid"} <= timeline_ms.keys():
        return {}
    computing_ms = timeline_ms["claimed"] - timeline_ms["awarded"]
    return {"overhead_ms": timeline_ms["paid"] - timeline_ms["announced"] - computing_ms}


async def submit(network: DemoNetwork, buyer: str, jobs: list[Job], count: int) -> None:
    """Run `count` jobs of one buyer, one after another, and add their outcomes to `jobs`."""
    command = [sys.executable, "-m", "cyxnode.cli.main", "submit", "train", str(example_order()), "--json"]
    command += ["--home", str(network.home), "--rpc", network.rpc, "--name", buyer]
    for _ in range(count):
        with (network.home / f"{buyer}.log").open("ab") as log:
            process = await trio.run_process(command, capture_stdout=True, stderr=log, check=False)
        job = json.loads(process.stdout) if process.stdout.strip() else {"outcome": f"exit code {process.returncode}"}
        jobs.append(job | job_overhead(job.get("timeline_ms", {})))
        report_progress(f"{buyer:10} {job['outcome']!s:10} overhead {jobs[-1].get('overhead_ms', '-')} ms")


async def started_contracts(rpc: FaucetRpc, buyer: KeyPair) -> list[bytes]:
    """Return the address of every contract that was funded from the buyer's escrow balance, oldest first."""
    purse = bytes(purse_address(PROGRAM, buyer.node_id))
    contracts = []
    for signature, _ in reversed(signatures_and_slots(await rpc.signatures(purse, limit=SIGNATURES_PAGE_MAX))):
        transaction = await read_transaction(rpc, signature)
        for instruction in transaction.instructions if transaction is not None and transaction.error is None else ():
            if instruction.program == LOCAL_PROGRAM_ID and instruction.data[0] == START:
                contracts.append(instruction.account(CONTRACT_AT[START]))
    return contracts


async def audit(rpc: FaucetRpc, buyer: KeyPair, jobs: list[Job]) -> tuple[int, int]:
    """Return how many of a buyer's jobs were paid exactly once, and how many contracts the buyer started."""
    ledger = LedgerClient(rpc, buyer, LOCAL_PROGRAM_ID)
    addresses = await started_contracts(rpc, buyer)
    wallet = await ledger.wallet(buyer.node_id)
    purse = await ledger.purse(buyer.node_id)
    unexplained_micro_cyx = FUNDS_MICRO_CYX - wallet.micro_cyx - (purse.balance + purse.stake if purse else 0)
    paid_once = 0
    position = 0
    for job in jobs:
        if job["outcome"] == "completed":
            contract = open_receipt(load_receipt(await trio.Path(job["receipt"]).read_bytes())).contract
            address = bytes(contract_address(PROGRAM, contract.job))
            extra_contracts = addresses.index(address) - position
            position = addresses.index(address) + 1
            account = await ledger.contract(contract.job)  # The account is gone once its rent is refunded.
            paid_once += extra_contracts == 0 and (account is None or account.closed)
            unexplained_micro_cyx -= sum(job["paid"][party] for party in ("worker", "jurors", "treasury"))
    return 0 if unexplained_micro_cyx else paid_once, len(addresses)


async def endpoint_stats(url: str) -> dict[str, Any]:
    """Return the endpoint's own request counters. This call is not rate limited."""
    async with httpx2.AsyncClient(trust_env=False) as http:
        reply = await http.post(url, json={"jsonrpc": "2.0", "id": 0, "method": "cyx_endpointStats"})
    return dict(reply.json()["result"])


def overhead_ms(jobs: list[Job]) -> dict[str, float]:
    """Return the minimum, median and maximum overhead of the paid jobs."""
    values = [job["overhead_ms"] for job in jobs if "overhead_ms" in job]
    return {"min": min(values), "median": median(values), "max": max(values)} if values else {}


async def measure(home: Path, options: argparse.Namespace) -> dict[str, Any]:
    job_counts = {
        f"buyer{lane + 1}": len(range(lane, options.jobs, options.at_once)) for lane in range(options.at_once)
    }
    jobs: dict[str, list[Job]] = {name: [] for name in ("alone", *job_counts)}
    keys = {name: identity(home, name, None)[0] for name in jobs}
    async with (
        open_network(home, options.nodes, report_progress, options.endpoint) as network,
        open_http_rpc(network.rpc) as rpc,
    ):
        for key in keys.values():
            await request_airdrop(rpc, key.node_id, 10**9)
            await request_tokens(rpc, key.node_id, FUNDS_MICRO_CYX)
        await submit(network, "alone", jobs["alone"], options.alone)
        before = await endpoint_stats(network.rpc)
        start_s = time.monotonic()
        async with trio.open_nursery() as nursery:
            for name, count in job_counts.items():
                nursery.start_soon(submit, network, name, jobs[name], count)
        wall_s = time.monotonic() - start_s
        after = await endpoint_stats(network.rpc)
        audits = [await audit(rpc, keys[name], jobs[name]) for name in job_counts]
    concurrent_jobs = [job for name in job_counts for job in jobs[name]]
    return {
        "machine": f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}",
        "load_average_1min": os.getloadavg()[0],
        "endpoint": options.endpoint,
        "nodes": options.nodes,
        "jobs": options.jobs,
        "at_once": options.at_once,
        "settled": sum(job["outcome"] == "completed" for job in concurrent_jobs),
        "paid_exactly_once": sum(paid_once for paid_once, _ in audits),
        "contracts_started": sum(started for _, started in audits),
        "http_429": after["rate_limited"],
        "wall_s": round(wall_s, 1),
        "calls_per_job": round((sum(after["calls"].values()) - sum(before["calls"].values())) / options.jobs, 1),
        "overhead_alone_ms": overhead_ms(jobs["alone"]),
        "overhead_together_ms": overhead_ms(concurrent_jobs),
        "endpoint_stats": after,
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=20)
    parser.add_argument("--at-once", type=int, default=4)
    parser.add_argument("--alone", type=int, default=5, help="Jobs that run one at a time first, for the overhead.")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--endpoint", default="public", help="As in `cyxnode chain run`.")
    options = parser.parse_args()
    if min(options.jobs, options.at_once) < 1 or options.nodes < 4:
        parser.error("it needs at least one job, one buyer and four nodes")
    configure_logs("error", "console")
    home = Path(tempfile.mkdtemp(prefix="cyxnode-bench-"))
    figures = trio.run(measure, home, options)
    store_result("public_endpoint", figures, **changed_options(parser, options, "endpoint", "nodes", "at_once"))
    print(json.dumps(figures, indent=1))
    if figures["paid_exactly_once"] == options.jobs and not figures["http_429"]:
        shutil.rmtree(home)
        return 0
    report_progress(f"missed the target of every job paid exactly once without a 429; the logs are in {home}")
    return 1


if __name__ == "__main__":
    sys.exit(main())
