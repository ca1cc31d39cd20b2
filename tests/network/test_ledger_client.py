"""The port Ledger over HTTP, on a local chain as `cyxnode chain run` serves it."""

from __future__ import annotations

import pytest

from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.protocol.contract import instructions as ix
from cyxnode.protocol.contract.statements import job_id
from cyxnode.protocol.errors import ChainRejected
from cyxnode.protocol.pool_ids import pool_id
from support.chain.ledger_town import BUYER, WORKER, start
from support.chain.ledger_world import CYX, open_ledger

POOL = pool_id("float32")


@pytest.mark.slow
async def test_a_contract_without_jurors(url: str) -> None:
    buyer = BUYER
    worker = WORKER
    async with open_http_rpc(url) as rpc:
        buying = await open_ledger(rpc, buyer)
        working = await open_ledger(rpc, worker, stake=300 * CYX, pools=(POOL,))
        assert [place.key for place in (await buying.roll(POOL)).places] == [worker.node_id]
        genesis = (await buying.config()).genesis
        job = job_id(buyer.node_id, 1)
        await working.submit(start(genesis, min_jury=0), ix.Claim(job, 1, 4, b"d" * 32), ix.Close(job))
        (contract,) = await buying.contracts(worker.node_id)
        assert (contract.job, contract.paid_units, contract.closed) == (job, 4, True)
        purse = await buying.purse(worker.node_id)
        assert purse is not None and (purse.done, purse.balance) == (20 * CYX, 1_018 * CYX)
        await buying.submit(ix.Release(job))
        with pytest.raises(ChainRejected, match="released, or never started"):
            await buying.submit(ix.Release(job))
        with pytest.raises(ChainRejected, match="at most"):
            await rpc.fund_purse(buyer.node_id, 2**60, 0)
