"""The commands that show money, on a chain with the contract of a worker that has died."""

from __future__ import annotations

import json
import os
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from cyxnode.client.profile import save_key
from cyxnode.client.world import SystemClock
from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.journal import LevelJournal
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.server.http import open_rpc_listeners, serve_rpc
from cyxnode.ledger.server.methods import RpcMethods
from cyxnode.protocol.contract.accounts import Terms, Waits
from cyxnode.protocol.contract.instructions import Start
from cyxnode.protocol.contract.statements import FLOAT32, award_message, job_id
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.scheduler.chronicle.costs import note_endpoint
from cyxnode.scheduler.chronicle.facts import Named
from cyxnode.scheduler.job.bookkeeper import Bookkeeper
from cyxnode.scheduler.job.record import JobRecord
from ledger_world import CYX, founded, open_ledger
from node_world import wish

pytestmark = pytest.mark.slow
BUYER, WORKER = KeyPair(b"b" * 32), KeyPair(b"w" * 32)
LOCKED = 2_250_000  # the price and five fees


@pytest.mark.parametrize("refunding", ["job list", "wallet balance"])
async def test_a_later_command_shows_what_is_locked_and_takes_the_refund(nursery, tmp_path, refunding):
    cluster = await founded(waits=Waits(work_grace=5))
    listeners, port = await open_rpc_listeners("127.0.0.1", 0)
    nursery.start_soon(serve_rpc, RpcMethods(cluster).call, listeners)
    url, rpc = f"http://127.0.0.1:{port}", DirectRpc(cluster)
    buyer, worker = await open_ledger(rpc, BUYER), await open_ledger(rpc, WORKER, stake=300 * CYX)
    genesis, job = (await buyer.config()).genesis, job_id(BUYER.node_id, 1)
    save_key(tmp_path / "requester" / "key.json", BUYER)
    with closing(LevelJournal(tmp_path / "requester" / "journal")) as journal:  # a submit that is killed in the sale
        note_endpoint(journal, url)
        record = JobRecord(SystemClock(), journal, lambda news: None)
        record.place(wish(), "")
        record.tell(Named(genesis=genesis, program=LOCAL_PROGRAM_ID, job=job))
        announce = SimpleNamespace(number=1, price_limit=3 * CYX, fee=50_000, kind="train")
        Bookkeeper(buyer, journal, SystemClock()).offered(job, announce)
    terms = Terms(1, FLOAT32, bytes(32), 2 * CYX, 50_000, 10, 8_000, 5, cluster.slot + 99)
    award = BUYER.sign(award_message(genesis, LOCAL_PROGRAM_ID, BUYER.node_id, WORKER.node_id, terms))
    await worker.submit(Start(BUYER.node_id, terms, award))

    async def shown(command):
        endpoint = ["--rpc", url] if command.startswith("wallet") else []  # the others remember it
        line = [Path(sys.executable).with_name("cyxnode"), *command.split(), *endpoint, "--home", tmp_path, "--json"]
        env = {name: value for name, value in os.environ.items() if not name.startswith("CYXNODE_")}
        ended = await trio.run_process(line, capture_stdout=True, env=env)
        return json.loads(ended.stdout.splitlines()[0])

    assert (await shown(refunding))["locked_micro_cyx"] == LOCKED
    for _ in range(11):
        cluster.advance(cluster.unix_s)
    assert (await shown(refunding))["locked_micro_cyx"] == 0
    assert (await buyer.purse(BUYER.node_id)).balance == 1_000 * CYX
    finish = await shown("wallet history")
    assert (finish["purse_micro_cyx"], finish["cost_micro_cyx"]) == (LOCKED, 0)
    assert (finish["job"]["returned_micro_cyx"], finish["job"]["lamports"]) == (LOCKED, finish["fee_lamports"])
    nursery.cancel_scope.cancel()
