"""A worker's own checks grow with what a refused claim would cost it."""

from dataclasses import replace

import pytest

from cyxnode.protocol.contract.accounts import Config, Waits
from cyxnode.scheduler.worker.training.self_checks import RecheckPlan, perturbed_runs, plan_rechecks
from fuzz.sample_receipt import awarded

CONFIG = Config(mint=bytes(32), treasury=b"treasury", genesis=bytes(32), place_stake=1, waits=Waits())
SLOT_S = 1.0


def terms_for(steps, fee_in_steps=10, min_jury=1):
    """One claim of steps that take ten seconds and cost 1,000 each."""
    prices = {"price": 1_000 * steps, "work_price": 1_000 * steps, "fee": 1_000 * fee_in_steps}
    sizes = {"units": steps, "instalment": steps, "work_slots": 10 * steps}
    return replace(awarded().contract.terms, **prices, **sizes, min_jury=min_jury)


@pytest.mark.parametrize(
    ("terms", "runs", "rechecks"),
    [
        (terms_for(5_000, min_jury=0), 0, RecheckPlan(0, 0)),
        (terms_for(3), 1, RecheckPlan(0, 0)),
        (terms_for(32), 2, RecheckPlan(1, 0)),
        (terms_for(128), 8, RecheckPlan(1, 1)),
        (terms_for(128, fee_in_steps=60), 8, RecheckPlan(2, 2)),
        (terms_for(5_000), 8, RecheckPlan(2, 4)),
    ],
)
def test_checks_follow_the_deposit_and_the_work_at_risk(terms, runs, rechecks):
    assert perturbed_runs(terms, CONFIG) == runs
    assert plan_rechecks(terms, terms.units, CONFIG, SLOT_S) == rechecks
