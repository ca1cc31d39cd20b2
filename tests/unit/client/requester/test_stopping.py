"""A cancellation ends a group's job after its current step, and says how far a market's worker still goes."""

import pytest
import trio

from cyxnode.client.requester.client import _submit_and_wait_for_worker
from cyxnode.protocol.contract.money import break_even_units, earned
from cyxnode.protocol.evidence.receipt import verify_receipt
from cyxnode.protocol.evidence.verification import VERIFIED
from cyxnode.protocol.units import format_cyx
from cyxnode.scheduler.worker.claims import claims
from support.market.group_world import until
from support.market.node_world import sample_request
from support.market.session_world import open_session_world

pytestmark = pytest.mark.slow
STEPS = 4_000
COVERING_STEPS = 1_000


@pytest.fixture(autouse=True)
def large_fees(monkeypatch):
    """Give the job the fees of a language model, which only a good part of its steps covers."""
    monkeypatch.setattr(claims, "break_even_units", lambda terms: COVERING_STEPS)


async def cancel_after_first_steps(scene):
    """Return the session, the job's id, and the worker's run of a job that is cancelled at its first report."""
    session = (await scene.start_process()).session
    name = await _submit_and_wait_for_worker(session, sample_request(STEPS))
    await until(lambda: session.job_index.find(name).has_run)
    worker = next(peer.node for peer in scene.world.peers if peer.node.worker.runs)
    await session.cancel_and_confirm(name)
    return session, name, worker


async def test_a_groups_worker_stops_after_its_current_step_and_is_paid(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        session, name, _ = await cancel_after_first_steps(scene)
        stopping = session.job_index.find(name).stopping
        assert stopping.reason == f"the worker stops after its current step, at about step {stopping.last_unit:,}"
        result = await session.result(name)
        assert result.outcome == "cancelled" and result.verification.verdict == VERIFIED
        assert 0 < scene.paid_steps < COVERING_STEPS


async def test_a_claim_below_the_jurors_fees_is_paid_in_a_group(autojump_clock, tmp_path):
    async with open_session_world("group", tmp_path) as scene:
        session = (await scene.start_process()).session
        name = await _submit_and_wait_for_worker(session, sample_request(10 * STEPS))
        await until(lambda: any(peer.compute.sessions and peer.node.worker.runs for peer in scene.world.peers))
        (run,) = (run for peer in scene.world.peers for run in peer.node.worker.runs.values())
        await until(lambda: run.is_computing)
        run.hand_over("its owner needs the machine")
        await session.cancel_and_confirm(name)
        result = await session.result(name)
        (contract,) = scene.contracts
        assert 0 < contract.paid_units < break_even_units(contract.terms)
        assert result.receipt["paid"]["worker"] < 0 and verify_receipt(result.receipt)


async def test_a_markets_buyer_learns_at_once_what_is_still_computed(autojump_clock, tmp_path):
    async with open_session_world("market", tmp_path) as scene:
        session, name, worker = await cancel_after_first_steps(scene)
        price = format_cyx(earned(scene.contracts[0].terms, COVERING_STEPS))
        text = f"the worker computes until about step 1,000 to cover the jurors' fees, for about {price} CYX in all"
        await trio.sleep(5)
        summary = await session.summary(name)
        assert summary.job_state == "cancelling" and text in summary.activity.detail
        (entry,) = worker.listing.entries()
        (run,) = worker.worker.runs.values()
        await until(lambda: run.computed_units >= COVERING_STEPS)
        ended_ms = worker.party.wire.clock.unix_ms()
        assert abs(entry.ends_at_ms - ended_ms) < 20_000 and abs(summary.activity.ends_at_ms - ended_ms) < 20_000
        assert (await session.result(name)).outcome == "cancelled"
        assert COVERING_STEPS <= scene.paid_steps < 1.5 * COVERING_STEPS
