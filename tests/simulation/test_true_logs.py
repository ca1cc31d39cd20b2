"""The simulator notices a job's log that lies, and a cancellation that does not hold."""

from dataclasses import replace

import pytest

from cyxnode.scheduler.buyer import job_run, recorder, stop_delivery
from cyxnode.scheduler.buyer.log import blocker
from cyxnode.simulation import cancellations
from cyxnode.simulation.invariants import CANCELLATIONS_HOLD, LOGS_ARE_TRUE
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.world.world import World

pytestmark = pytest.mark.slow
NIGHT = Plan(seed=1, private=True, peers=1, minutes=0.5, jobs=1, steps=4_000, requesters=1, decoys=0, nights=1.0)
CANCELLATION = Plan(
    seed=1, private=True, peers=2, minutes=0.1, jobs=1, steps=20, requesters=1, decoys=0, cancellations=1
)
HOSTILE_GROUP = Plan(
    seed=0,
    private=True,
    minutes=2.0,
    jobs=3,
    faults="default",
    cheaters=0.5,
    haste=6.0,
    decoys=0,
    interruptions=0.2,
    long_jobs=0.15,
    nights=0.2,
    removals=0.1,
    accepts=0.5,
    unattended=0.4,
    cancellations=1,
)


def violations(plan, number):
    run = run_plan(plan)
    assert {violation.number for violation in run.violations} <= {number}
    return [violation.text.split(": ", 1)[-1] for violation in run.violations]


def test_a_job_whose_worker_is_off_for_a_night_has_a_true_log():
    assert violations(NIGHT, LOGS_ARE_TRUE) == []


def test_a_job_does_not_wait_for_time_to_free_a_busy_node_that_has_been_switched_off():
    run = run_plan(replace(HOSTILE_GROUP, seed=44, peers=1, requesters=2))
    assert "night" in {event[1] for event in run.trace.events}
    assert run.violations == []


def test_a_worker_is_told_directly_of_a_cancellation_shortly_before_the_chain_goes_off():
    plan = replace(HOSTILE_GROUP, seed=95, peers=4, requesters=3)
    run = run_plan(replace(plan, machine_faults=0.7, founder_sleeps=True))
    assert {"cancelled", "founder off"} <= {event[1] for event in run.trace.events}
    assert run.violations == []


def test_a_follower_that_first_reads_its_contract_during_an_outage_notices_that_its_worker_is_off():
    plan = replace(HOSTILE_GROUP, seed=229, peers=2, requesters=3, cheaters=0.0)
    run = run_plan(replace(plan, machine_faults=0.7, founder_sleeps=True))
    assert {"cancelled", "founder off", "down"} <= {event[1] for event in run.trace.events}
    assert run.violations == []


def test_a_blocker_that_is_wrongly_said_to_end_with_time_is_a_lie(monkeypatch):
    for cause, declaration in blocker._DECLARATIONS.items():
        monkeypatch.setitem(blocker._DECLARATIONS, cause, replace(declaration, ended_by="time"))
    lie = "its blocker 'worker silent' is said to be ended by time, but needs owner"
    assert violations(NIGHT, LOGS_ARE_TRUE) == [lie]


def test_a_missing_blocker_is_a_lie(monkeypatch):
    monkeypatch.setattr(recorder.JobRecorder, "set_blocker", lambda *_: None)
    assert violations(NIGHT, LOGS_ARE_TRUE) == ["it shows no blocker, but its worker is switched off"]


def test_a_job_that_waits_without_a_log_is_a_lie(monkeypatch):
    async def submit_without_a_draft(run, request, results=""):
        return await run.run(await run.pricing.priced(request), results)

    async def start_no_provider(world, peer):
        pass

    monkeypatch.setattr(job_run.JobRun, "submit", submit_without_a_draft)
    monkeypatch.setattr(World, "start", start_no_provider)
    monkeypatch.setattr(cancellations, "MOMENTS", ("started",))
    plan = replace(CANCELLATION, jobs=0)
    assert violations(plan, LOGS_ARE_TRUE) == ["it is submitted, but no other process can see it"]


@pytest.mark.parametrize("fate", cancellations.FOLLOWER_FATES)
@pytest.mark.parametrize("is_private", [True, False])
@pytest.mark.parametrize("is_sent", [True, False])
def test_a_cancellation_holds_only_if_somebody_besides_the_follower_sends_it(monkeypatch, fate, is_private, is_sent):
    async def pretend_to_send(delivery, job_log):
        return True

    monkeypatch.setattr(cancellations, "FOLLOWER_FATES", (fate,))
    monkeypatch.setattr(cancellations, "MOMENTS", ("started",))
    if not is_sent:
        monkeypatch.setattr(stop_delivery.StopDelivery, "_send", pretend_to_send)
    plan = replace(CANCELLATION, private=is_private, peers=2 if is_private else 4)
    faults = violations(plan, CANCELLATIONS_HOLD)
    assert ["units are paid, but at most" in fault for fault in faults] == [True] * (not is_sent)
