"""The earnings records of release 0.3.0 go on across the upgrade of their chain, which closes their open contracts."""

import os
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.deployment.network import deploy_network
from cyxnode.ledger.local.chain import LocalChain
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.node.network.deployment import deployment_plan
from cyxnode.node.network.state import NetworkFolder
from cyxnode.node.status.earnings import EarningsSync
from cyxnode.node.status.record import EarningsRecord
from cyxnode.node.status.status import OPEN_STATUSES
from cyxnode.protocol.envelope.identity import KeyPair
from releases.stored_home import unpack


async def pass_slots(cluster):
    while True:
        await trio.sleep(0.05)
        cluster.advance(cluster.unix_s)


@pytest.mark.slow
async def test_a_stored_record_equals_one_that_is_rebuilt_from_the_upgraded_chain(tmp_path):
    unpack(Path(__file__).parent / "85a2388e", tmp_path)
    plan = deployment_plan(NetworkFolder.of(tmp_path / "home"))
    path = tmp_path / "home" / "network" / "chain"
    with closing(LocalChain(os.urandom, now_unix_s=0, path=path, faucet=plan.payer)) as cluster:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pass_slots, cluster)
            await deploy_network(rpc := DirectRpc(cluster), replace(plan, upgrade=True), warn=print)
            nursery.cancel_scope.cancel()
        ledger = LedgerClient(rpc, KeyPair.generate(), bytes(plan.program.pubkey()))
        stored = EarningsRecord(tmp_path / "home" / "node")
        account = stored.latest()
        found = []
        before = stored.earnings(account.id).lifetime
        for record in (stored, EarningsRecord(tmp_path)):
            await (sync := EarningsSync(record, ledger, rpc, account.owner)).update()
            earnings = await sync.earnings()
            rows = record.jobs(await sync.account(), "worked", 99)
            assert earnings.complete and not [row for row in rows if row.status in OPEN_STATUSES]
            found.append((earnings.lifetime, {row.job_id: row.earned_micro_cyx for row in rows}))
        assert found[0] == found[1] and found[0][0].earned_micro_cyx >= before.earned_micro_cyx > 0
