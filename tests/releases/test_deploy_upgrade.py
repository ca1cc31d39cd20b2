"""`chain deploy --upgrade` on a release's network: stakes and open contracts survive it, and the contracts finish."""

import json
import os
import tarfile
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
import trio
from solders.pubkey import Pubkey
from trio.testing import MockClock

from commands import in_process
from cyxnode.ledger.cluster.cluster import LocalCluster
from cyxnode.ledger.contracts.layout import CONTRACT_BYTES, LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.deploy import program_data
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.deployment.network import DeploymentPlan, deploy_network
from cyxnode.ledger.runtime.addresses import TOKEN_PROGRAM, local_keypair
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.ledger.server.http import open_rpc_listeners, serve_http
from cyxnode.protocol.evidence.receipt import open_receipt, verify_receipt
from cyxnode.scheduler.chronicle.phases import JobPhase
from endpoint_world import connect, public_chain
from releases.open_contracts import ARCHIVE, MOMENTS
from releases.test_open_contracts import resume

pytestmark = pytest.mark.slow
PROGRAM = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
ARCHIVES = pytest.mark.parametrize("archive", [Path(__file__).parent / "156f1690" / ARCHIVE], ids=["156f1690"])
"""Of the releases whose Solana program is not today's."""


def money(cluster):
    accounts = cluster.program_accounts(LOCAL_PROGRAM_ID) + cluster.program_accounts(bytes(TOKEN_PROGRAM))
    return {address: (one.lamports, bytes(one.data)) for address, one in accounts}


async def upgrade(folder, behavior, deploy):
    """The stored chain is opened without its own upgrade at start-up, so `deploy` has to do it."""
    with closing(LocalCluster(os.urandom, now_unix_s=0, path=folder / "chain")) as cluster:
        before = money(cluster)
        assert any(len(data) == CONTRACT_BYTES for _, data in before.values())
        assert not (await program_data(DirectRpc(cluster), PROGRAM)).holds(program_elf())
        async with public_chain(behavior, cluster) as endpoint:
            await deploy(endpoint)
        assert (await program_data(DirectRpc(cluster), PROGRAM)).holds(program_elf())
        assert money(cluster) == before


def unpack(archive, folder):
    with tarfile.open(archive) as opened:
        opened.extractall(folder, filter="data")


@pytest.mark.parametrize("moment", MOMENTS)
@ARCHIVES
def test_an_open_contract_ends_after_an_upgrade_through_a_public_endpoint(archive, moment, tmp_path):
    async def deploy(endpoint):
        plan = DeploymentPlan(endpoint.cluster.faucet, local_keypair("contracts"), program_elf(), upgrade=True)
        await deploy_network(connect(endpoint), plan, warn=print)

    unpack(archive, tmp_path)
    folder, clock = tmp_path / moment, MockClock(autojump_threshold=0)
    trio.run(upgrade, folder, "public,slot-ms=400", deploy, clock=MockClock(autojump_threshold=0))
    clock.jump(float((folder / "time_s").read_text()) + 120)
    result, gains = trio.run(resume, folder, clock=clock)

    if moment == "claimed":  # in a format that no juror can judge any more
        assert (result.phase, set(gains.values())) == (JobPhase.FAILED, {0}), "refunded, and nobody is slashed"
        return
    expected = json.loads((tmp_path / "expected.json").read_text())
    assert (result.phase, result.result.hex()) == (JobPhase.SETTLED, expected["result"])
    assert verify_receipt(result.receipt) and result.receipt["job"] == expected["receipt"]["job"]
    contract = open_receipt(result.receipt).contract
    assert gains[contract.worker] == expected["receipt"]["paid"]["worker"]
    assert min(gain for node, gain in gains.items() if node != contract.requester) == 0, "nobody is slashed"


@ARCHIVES
async def test_the_command_upgrades_only_when_asked_to(archive, tmp_path):
    for name in ("faucet", "contracts"):
        (tmp_path / f"{name}.json").write_text(local_keypair(name).to_json())
        (tmp_path / f"{name}.json").chmod(0o600)

    async def deploy(endpoint):
        listeners, port = await open_rpc_listeners("127.0.0.1", 0)
        keys = ("--payer", str(tmp_path / "faucet.json"), "--program-key", str(tmp_path / "contracts.json"))
        command = partial(in_process, tmp_path, "chain", "deploy", "--rpc", f"http://127.0.0.1:{port}", *keys, "--json")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve_http, endpoint.post, listeners, None, trio.lowlevel.checkpoint)
            refused = await trio.to_thread.run_sync(command)
            upgraded = await trio.to_thread.run_sync(command, "--upgrade")
            nursery.cancel_scope.cancel()
        assert (refused.returncode, upgraded.returncode) == (2, 0), upgraded.stderr
        assert "add --upgrade" in refused.stderr
        assert json.loads(upgraded.stdout)["initialised"] == "before"

    unpack(archive, tmp_path)
    await upgrade(tmp_path / "claimed", "commitment,slot-ms=50", deploy)
