"""The verdict on a job without a jury calls it sold only if it was."""

import pytest

from cyxnode.protocol.evidence.verification import combined_verification
from cyxnode.scheduler.contract.events import Named, Placed, Reached
from support.market.chronicles import JOB, NAMED, job_log_of

ANNOUNCED = (
    Placed(kind="script", what="script train.py", price_limit=1, results=""),
    Named(genesis=NAMED.genesis, program=NAMED.program, job=JOB, min_jury=0),
    Reached("announced"),
)


@pytest.mark.parametrize("events", [(), (Reached("awarded"), Reached("unsold"))], ids=["announced", "never started"])
def test_a_script_that_no_node_has_taken_is_not_called_sold(events):
    verification = job_log_of((*ANNOUNCED, *events)).verification
    assert str(verification) == "not verified: the job has no jury"
    assert combined_verification([verification], ended=bool(events)) == verification
