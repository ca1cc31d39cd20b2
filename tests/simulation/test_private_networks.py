"""The promises about members and verification hold in small private networks, and fail when a guard is removed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial

import pytest
import trio

from cyxnode.executor.inprocess.simulated import fixed_verdict
from cyxnode.ledger.deployment import founding
from cyxnode.p2p.members.gate import MemberGate
from cyxnode.protocol.contract.instructions import Close
from cyxnode.protocol.members.member_list import MemberList
from cyxnode.protocol.members.roster import Roster
from cyxnode.protocol.messages.trade import Award
from cyxnode.protocol.ports.compute import ClaimStatus
from cyxnode.scheduler.buyer import job_ending
from cyxnode.scheduler.buyer.jury import JuryChoice
from cyxnode.scheduler.buyer.plan import JobPlan
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.cheaters import redrawing
from cyxnode.simulation.invariants import MEMBERS_ONLY
from cyxnode.simulation.outcomes import chance_of_at_least, summarize
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.report.report import report_of
from cyxnode.simulation.run import SimulationRun, run_plan
from cyxnode.simulation.sweep.sweep import sweep, totals
from cyxnode.simulation.verification import ONE_DRAW, STAYS_VERIFIED, TRUE_WEIGHTS
from cyxnode.simulation.world import user
from cyxnode.simulation.world.faults import remove_home
from cyxnode.simulation.world.world import Peer, World
from support.chain.contract_world import PROGRAM_0_4_0

pytestmark = pytest.mark.long

PAIR = Plan(seed=1, private=True, peers=2, minutes=0.1, jobs=1, steps=200, requesters=1, decoys=0)
FALSE_WORK = replace(PAIR, cheaters=1.0, cheats=("cheap-arithmetic",))
REDRAWERS = replace(PAIR, cheaters=1.0, cheats=("redrawer",))
REMOVAL = replace(PAIR, seed=1, jobs=0, removals=0.5)


@pytest.fixture(autouse=True)
def no_stalling(monkeypatch):
    """Keep the redrawer from waiting for a notice, which takes long to simulate."""
    monkeypatch.setattr(redrawing, "STALLING_SHARE", 0.0)


@pytest.fixture
def unlucky_draws(monkeypatch):
    """Make the redrawer take every draw for an unlucky one, so that a test does not depend on its seed."""
    monkeypatch.setattr(redrawing, "drawn_units", lambda *_: (2,))


def violations(run: SimulationRun, number: int) -> str:
    """Return the texts of a run's violations, which must all be of one invariant."""
    assert {violation.number for violation in run.violations} == {number}, run.violations
    return "\n".join(violation.text for violation in run.violations)


def events(run: SimulationRun, kind: str) -> set[str]:
    return {detail for _, event_kind, detail in run.trace.events if event_kind == kind}


def run_with(plan: Plan, action: Callable[[World, Peer], Awaitable[None]]) -> SimulationRun:
    """Run a plan, and call `action` with the first worker once it has started its contract."""

    async def act(world: World) -> None:
        while not (workers := [peer for peer in world.peers if peer.node and peer.node.worker.runs]):  # noqa: ASYNC110
            await trio.sleep(0.5)
        await action(world, workers[0])

    return run_plan(plan, prepare=lambda world: world.nursery.start_soon(act, world))


# members ------------------------------------------------------------------------------------------------------------


def test_neither_a_non_member_nor_a_removed_member_gets_anything():
    run = run_plan(REMOVAL)
    assert len(events(run, "removed")) == 1 and events(run, "stranger")
    assert run.violations == []


def test_a_list_that_keeps_a_removed_home_is_found(monkeypatch):
    monkeypatch.setattr(MemberList, "without_home", lambda self, home: self)
    leaks = violations(run_plan(REMOVAL), MEMBERS_ONLY)
    assert "the removed peer" in leaks and "a stranger" not in leaks


def test_streams_that_bypass_the_list_are_found(monkeypatch):
    async def allow(self, peer, protocol):
        return True

    monkeypatch.setattr(MemberGate, "allows_stream", allow)
    assert "a stranger got" in violations(run_plan(REMOVAL), MEMBERS_ONLY)


# true weights -------------------------------------------------------------------------------------------------------


class InProcessRuns:
    """Runs a sweep's plans in this process, where a test can change the world."""

    def __init__(self, prepare: Callable[[World], None]) -> None:
        self._run = partial(run_plan, prepare=prepare)

    def play(self, plan: Plan) -> dict:
        return report_of(self._run(plan))

    def interrupt(self) -> None:
        """Do nothing, because there is no process to stop."""


def test_a_sweep_fails_with_jurors_that_approve_everything():
    def blind_all_jurors(world: World) -> None:
        for peer in world.peers:
            peer.compute.says = fixed_verdict(ClaimStatus.VALID)

    def summary_of(prepare: Callable[[World], None]) -> dict:
        return totals(sweep(InProcessRuns(prepare), [FALSE_WORK], lambda *_: None, trials_max=0, width=1))

    summary = summary_of(lambda world: None)
    assert summary["failed_seed"] is None
    [job] = summary["honest_buyers"]["incomplete"]
    assert job["cause"] == "two claims failed" and "is invalid" in job["message"]

    summary = summary_of(blind_all_jurors)
    assert [violation["number"] for violation in summary["invariants_violated"]] == [TRUE_WEIGHTS]
    assert [summary["honest_buyers"][key] for key in ("false_verified", "false_by_luck", "false_by_jurors")] == [
        1,
        0,
        1,
    ]


def test_false_weights_from_honest_work_are_found(monkeypatch):
    alone = replace(PAIR, peers=1)
    summary = summarize(1, run_plan(alone).outcomes)
    assert (summary["completed"], summary["verified"], summary["false_unverified"]) == (1, 0, 0)
    with_outputs = job_ending._with_outputs
    monkeypatch.setattr(job_ending, "_with_outputs", lambda job, weights, *rest: with_outputs(job, bytes(256), *rest))
    assert "its weights are false" in violations(run_plan(alone), TRUE_WEIGHTS)


# one draw -----------------------------------------------------------------------------------------------------------


def test_a_cheater_gets_two_draws_however_it_tries(unlucky_draws):
    run = run_plan(replace(REDRAWERS, peers=3))
    assert run.violations == []
    assert [outcome.cause for outcome in run.outcomes] == ["two claims failed"]
    assert events(run, "redraw") >= {"repeat: executed", "other digest: refused", "other units: refused"}


def test_on_a_cluster_an_unseated_claim_is_not_drawn_again(unlucky_draws, monkeypatch):
    cluster = replace(REDRAWERS, private=False, peers=4, endpoint="commitment")
    run = run_plan(cluster)
    assert run.violations == [] and "repeat: refused" in events(run, "redraw")
    assert [outcome.failed_claims for outcome in run.outcomes] == [2]
    monkeypatch.setattr(founding, "program_elf", lambda: PROGRAM_0_4_0)
    monkeypatch.setattr(redrawing, "DRAWS_MAX", 1)
    assert "before its draw was recorded" in violations(run_plan(cluster), ONE_DRAW)


def test_a_claim_that_is_closed_after_a_notice_has_failed_too(unlucky_draws, monkeypatch):
    monkeypatch.setattr(redrawing, "STALLING_SHARE", 1.0)
    run = run_plan(replace(REDRAWERS, peers=1))
    assert run.violations == []
    assert [bool(contract.notice_slot) for contract in run.contracts] == [True]


def test_with_the_program_of_release_0_4_0_the_cheater_beats_the_promised_rate(monkeypatch):
    monkeypatch.setattr(founding, "program_elf", lambda: PROGRAM_0_4_0)
    run = run_plan(replace(REDRAWERS, jobs=3))
    assert "drawn again" in violations(run, ONE_DRAW)
    assert chance_of_at_least(summarize(1, run.outcomes)["false_verified"], 3) == pytest.approx((31 / 256) ** 3)
    assert [summarize(1, run.outcomes)[key] for key in ("false_by_luck", "false_by_jurors")] == [3, 0]


def test_a_sale_to_the_second_key_of_a_home_is_found(unlucky_draws, monkeypatch):
    monkeypatch.setattr(Roster, "home_of", lambda self, node: None)
    assert "sold to peer0 again" in violations(run_plan(replace(REDRAWERS, peers=1)), ONE_DRAW)


def test_a_third_draw_is_found(unlucky_draws, monkeypatch):
    monkeypatch.setattr(JobPlan, "needs_consent", False)
    assert "after 2 failed claims" in violations(run_plan(replace(REDRAWERS, peers=3)), ONE_DRAW)


# only the buyer lowers verification ---------------------------------------------------------------------------------


def test_refused_work_is_paid_only_if_its_user_accepts_it(monkeypatch):
    plan = replace(FALSE_WORK, accepts=1.0)
    run = run_plan(plan)
    summary = summarize(1, run.outcomes)
    assert run.violations == []
    assert (summary["accepted"], summary["false_unverified"], summary["verified"]) == (1, 1, 0)
    # Here the software signs although its user has not asked for that.
    monkeypatch.setattr(user, "_accept", lambda decisions, job_log, job: decisions.accept(job_log))
    assert "200 units were paid unverified" in violations(run_plan(plan), STAYS_VERIFIED)


def test_accepted_work_that_is_called_verified_is_found(monkeypatch):
    monkeypatch.setattr("cyxnode.protocol.evidence.verification.NOT_VERIFIED", "approved by jurors")
    assert "is called verified" in violations(run_plan(replace(FALSE_WORK, accepts=1.0)), STAYS_VERIFIED)


def test_a_user_can_accept_work_whose_only_juror_has_gone():
    async def switch_juror_off(world: World, worker: Peer) -> None:
        world.kill(next(peer for peer in world.peers if peer is not worker))

    run = run_with(replace(PAIR, accepts=1.0), switch_juror_off)
    summary = summarize(1, run.outcomes)
    assert run.violations == []
    assert (summary["accepted"], summary["false_unverified"], summary["verified"]) == (1, 0, 0)


def test_a_job_keeps_its_jury_when_its_worker_leaves(monkeypatch):
    async def close_contract(world: World, worker: Peer) -> None:
        await world.ledger(worker.key).submit(Close(*worker.node.worker.runs))

    run = run_with(PAIR, close_contract)
    assert run.violations == [] and len(run.contracts) == 2 and run.outcomes[0].is_verified
    without_jury = JuryChoice.decided(0)
    monkeypatch.setattr(JuryChoice, "decided", lambda *_: without_jury)
    assert "only some of its contracts have a jury" in violations(run_with(PAIR, close_contract), STAYS_VERIFIED)


# a single provider --------------------------------------------------------------------------------------------------


def test_the_only_provider_gets_the_job_although_its_award_was_lost(monkeypatch):
    lost_awards = []
    post = Wire.post

    async def lose_first_award(self, topic, *records, **options):
        if not lost_awards and isinstance(self.opener(records[0], self.genesis).message, Award):
            lost_awards.extend(records)
        else:
            await post(self, topic, *records, **options)

    monkeypatch.setattr(Wire, "post", lose_first_award)
    run = run_plan(replace(PAIR, peers=1))
    assert lost_awards and [outcome.message for outcome in run.outcomes] == [""]


def test_a_buyer_stops_looking_for_a_result_that_only_a_removed_member_holds(monkeypatch):
    async def remove_once_paid(world: World, worker: Peer) -> None:
        while worker.node.worker.runs:  # noqa: ASYNC110
            await trio.sleep(1)
        await remove_home(world, worker.home)

    monkeypatch.setattr("cyxnode.simulation.run.DRAIN_JUDGING_PERIODS", 2)
    run = run_with(replace(PAIR, peers=1, cheaters=1.0, cheats=("hoarder",)), remove_once_paid)
    assert run.violations == []
    assert "no node that holds it is still a member" in run.outcomes[0].message
