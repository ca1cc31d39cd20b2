"""Open contracts survive an upgrade of the whole network, and nobody loses stake.

A contract of protocol 3 goes on. An older one without an approved claim is refunded, and its job is sold again. The
stored home of 85a2388e has a contract that is approved (test_releases.py).
"""

import json
import tarfile
from pathlib import Path

import pytest
import trio
from solders.pubkey import Pubkey
from structlog.testing import capture_logs
from trio.testing import MockClock

from cyxnode.ledger.contracts.layout import LOCAL_PROGRAM_ID
from cyxnode.ledger.deployment.deploy import program_data
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.server.direct import DirectRpc
from cyxnode.protocol.evidence.receipt import NEWEST, VERSION_5, open_receipt, verify_receipt
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.world.world import BALANCE, STAKE
from releases.open_contracts import ARCHIVE, MOMENTS, stored_world
from support.harness.archives import DATA_ONLY

pytestmark = pytest.mark.slow
REFUNDED_RELEASES = ("156f1690", "85a2388e")


async def resume(folder, is_refunded):
    async def keep(result):
        """The test reads the result from what the run returns."""

    async with stored_world(folder, fund=False) as (world, buyer, _):
        installed = await program_data(DirectRpc(world.cluster), Pubkey.from_bytes(LOCAL_PROGRAM_ID))
        assert installed.holds(program_elf())
        (job_log,) = read_job_logs(buyer.journal, 2)
        assert not job_log.ended and not job_log.damaged
        converted = await world.ledger(buyer.key).contract(job_log.job)
        assert converted.closed == is_refunded and not converted.spent
        await world.open_requester(buyer, lambda update: None)
        await buyer.service.funds.bookkeeper.first_pass_done.wait()
        if is_refunded:
            assert await world.ledger(buyer.key).contract(job_log.job) is None, "its rent has come back by itself"
        with trio.fail_after(16 * 3_600), buyer.service.running(keep) as run:
            result = await run.resume(job_log)
        await trio.sleep(10)
        gains = {}
        for peer in (buyer, *world.peers):
            purse = await world.ledger(peer.key).purse(peer.node_id)
            gains[peer.node_id] = purse.balance + purse.stake - (BALANCE if peer is buyer else STAKE)
        return result, gains


@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize("archive", sorted(Path(__file__).parent.glob(f"*/{ARCHIVE}")), ids=lambda at: at.parent.name)
def test_an_open_contract_goes_on_after_the_upgrade(archive, moment, tmp_path):
    with tarfile.open(archive) as opened:
        opened.extractall(tmp_path, **DATA_ONLY)
    expected = json.loads((tmp_path / "expected.json").read_text())
    clock = MockClock(autojump_threshold=0)
    clock.jump(float((tmp_path / moment / "time_s").read_text()) + 20)
    is_refunded = archive.parent.name in REFUNDED_RELEASES

    with capture_logs() as logs:
        result, gains = trio.run(resume, tmp_path / moment, is_refunded, clock=clock)

    assert [one for one in logs if "protocol version" in str(one)] == [], "nothing stored is sent in its old envelope"
    if archive.parent.name == "156f1690":  # 0.2.0 kept no order that could be sold again
        assert (result.phase, set(gains.values())) == (JobPhase.FAILED, {0}), "refunded, and nobody is slashed"
        return
    assert (result.phase, result.result.hex()) == (JobPhase.SETTLED, expected["result"])
    assert verify_receipt(result.receipt)
    assert result.receipt["result"]["uri"] == expected["receipt"]["result"]["uri"]
    assert result.receipt["version"] == (NEWEST if is_refunded else VERSION_5).version
    assert (result.receipt["job"] != expected["receipt"]["job"]) == is_refunded
    found = open_receipt(result.receipt)
    paid = result.receipt["paid"]
    assert gains[found.contract.worker] == paid["worker"] > 0
    assert min(gain for node, gain in gains.items() if node != found.contract.requester) == 0, "nobody is slashed"
    assert gains[found.contract.requester] == -(paid["worker"] + paid["jurors"] + paid["treasury"])
