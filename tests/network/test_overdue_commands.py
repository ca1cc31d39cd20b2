"""The commands that show money, on a chain with the contract of a worker that has died."""

from __future__ import annotations

import json
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.profile import save_key
from cyxnode.client.world import SystemClock
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.server.http import open_rpc_listeners, serve_rpc
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.protocol.contract.accounts import Waits
from cyxnode.protocol.contract.statements import job_id
from cyxnode.scheduler.buyer.bookkeeper import Bookkeeper
from cyxnode.scheduler.buyer.log.costs import note_endpoint
from cyxnode.scheduler.buyer.quote import Quote
from cyxnode.scheduler.buyer.recorder import JobRecorder
from cyxnode.scheduler.contract.events import Named
from support.chain.ledger_town import BUYER, WORKER, start
from support.chain.ledger_world import CYX, founded, open_ledger
from support.market.node_world import sample_request
from support.processes.commands import in_process

pytestmark = pytest.mark.long
LOCKED = 2_250_000


@pytest.mark.parametrize("refunding", ["job list", "wallet balance"])
async def test_a_later_command_shows_what_is_locked_and_takes_the_refund(nursery, tmp_path, refunding):
    cluster = await founded(waits=Waits(notice=5))
    listeners, port = await open_rpc_listeners("127.0.0.1", 0)
    nursery.start_soon(serve_rpc, RpcMethods(cluster).call, listeners)
    url = f"http://127.0.0.1:{port}"
    rpc = DirectRpc(cluster)
    buyer = await open_ledger(rpc, BUYER)
    worker = await open_ledger(rpc, WORKER, stake=300 * CYX)
    genesis = (await buyer.config()).genesis
    job = job_id(BUYER.node_id, 1)
    save_key(tmp_path / "requester" / "key.json", BUYER)
    with closing(
        open_buyer_journal(tmp_path / "requester" / "journal")
    ) as journal:  # a submit that is killed in the sale
        note_endpoint(journal, url)
        record = JobRecorder(SystemClock(), journal, lambda update: None)
        record.place(Quote.of(sample_request()), "")
        record.emit(Named(genesis=genesis, program=LOCAL_PROGRAM_ID, job=job))
        announce = SimpleNamespace(number=1, price_limit=3 * CYX, cost_limit=3 * CYX, fee=50_000, kind="train")
        Bookkeeper(buyer, journal, SystemClock()).offered(job, announce)
    await worker.submit(start(genesis, price=LOCKED, work_price=2 * CYX))

    async def output_of(command, having=""):
        endpoint = ["--rpc", url] if command.startswith("wallet") else []  # the others remember it
        result = await trio.to_thread.run_sync(in_process, tmp_path, *command.split(), *endpoint, "--json")
        assert result.returncode == 0, result.stderr
        return next(one for one in map(json.loads, result.stdout.splitlines()) if not having or one[having])

    assert (await output_of(refunding))["locked_micro_cyx"] == LOCKED
    assert not (await buyer.contract(job)).notice_slot
    cluster.slot += 10**6  # over four days
    cluster.advance(cluster.unix_s)
    assert (await output_of(refunding))["locked_micro_cyx"] == LOCKED
    assert (await buyer.contract(job)).notice_slot
    for _ in range(6):
        cluster.advance(cluster.unix_s)
    assert (await output_of(refunding))["locked_micro_cyx"] == 0
    assert (await buyer.purse(BUYER.node_id)).balance == 1_000 * CYX
    assert await buyer.contract(job) is None
    closing_entry = await output_of("wallet history", "job")
    assert (closing_entry["escrow_micro_cyx"], closing_entry["cost_micro_cyx"]) == (LOCKED, 0)
    assert closing_entry["job"]["returned_micro_cyx"] == LOCKED
    nursery.cancel_scope.cancel()
