"""The simulated uplink carries what real jurors would download from a worker, and no more."""

import pytest
import trio

from cyxnode.simulation.plan import A100, Plan
from cyxnode.simulation.workloads import GPU_WORKLOADS, workload_request
from cyxnode.simulation.world.world import REAL_BALANCE, open_world, stake_of


async def test_each_juror_downloads_the_states_of_a_claim_once(autojump_clock):
    """A juror that downloads ahead splits the states into more requests, which must not cost more bytes."""
    workload = GPU_WORKLOADS["lora-8b"]
    async with open_world(Plan(seed=0, real_jobs=1.0)) as world:
        for number in range(6):
            world.peers.append(world.new_peer(f"node{number}", A100, micro_cyx=stake_of(A100)))
        for peer in world.peers:
            await world.start(peer)
        buyer = world.new_peer("buyer", micro_cyx=REAL_BALANCE)
        await world.open_requester(buyer, lambda event: None)
        await trio.sleep(5)
        outcome = await buyer.service.submit(workload_request(workload, 200))
        juror_count = sum(peer.compute.judged for peer in world.peers)
        uploaded_mb = sum(peer.compute.uplink.sent_mb for peer in world.peers)
    assert outcome.result is not None
    assert juror_count >= 3
    buyer_download_mb = workload.weights_mb
    assert uploaded_mb == pytest.approx(juror_count * workload.juror_states_mb + buyer_download_mb)
