"""A short job on a public network whose nodes need far longer for its weights than for its steps."""

from dataclasses import replace

import pytest
import trio
from msgspec import structs

from cyxnode.scheduler.buyer.request import Stage
from cyxnode.simulation.invariants import Auditor
from cyxnode.simulation.plan import A100, MBIT, Plan
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.world import REAL_BALANCE, open_world, stake_of


@pytest.mark.slow
async def test_the_buyer_sees_the_download_and_the_job_is_paid_at_its_first_claim(autojump_clock):
    machine = replace(A100, downlink_bytes_per_s=20 * MBIT)
    request = workload_request(structs.replace(GPU_WORKLOADS["lora-1b"], hub_mb=800, data_mb=3), 50)
    events = []
    async with open_world(Plan(seed=1, real_jobs=1.0)) as world:
        world.peers += [world.new_peer(f"node{number}", machine, micro_cyx=stake_of(machine)) for number in range(4)]
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        auditor = Auditor(world, await world.ledger(buyer.key).config())
        for peer in world.peers:
            await world.start(peer)
        await world.open_requester(buyer, events.append)
        await trio.sleep(5)
        outcome = await buyer.service.submit(request)
    assert outcome.result is not None, outcome.reason
    assert [contract.claims for contract in auditor.contracts.values()] == [1]
    delays = [event.delay for event in events if isinstance(event, Stage) and event.delay]
    assert {(delay.total_bytes, delay.bytes_per_s) for delay in delays} == {(8 * 10**8, 20 * MBIT)}
    assert max(peer.hub.downloaded_bytes for peer in world.peers) == 8 * 10**8
