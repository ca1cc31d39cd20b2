"""A job that has failed never looks like a success, whatever it has delivered."""

from dataclasses import replace

import pytest

from cyxnode.cli.job.result import print_result
from cyxnode.cli.submit.placing import conclude
from cyxnode.cli.submit.render import JobView
from cyxnode.client.requester.result import Result
from cyxnode.client.runs.driver import RunOutcome
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.scheduler.buyer.log.phases import Outcome

DELIVERED = Result("job", Outcome.COMPLETED, "", 0, b"weights", (), None, files={"weights": "job.safetensors"})
DIVERGED = replace(DELIVERED, reason="the loss is not finite", outcome=Outcome.FAILED)


@pytest.mark.parametrize(
    ("result", "code"),
    [
        (DELIVERED, 0),
        (replace(DELIVERED, outcome=Outcome.STOPPED_EARLY), 0),
        (replace(DELIVERED, outcome=Outcome.CANCELLED), 0),
        (DIVERGED, 7),
        (replace(DELIVERED, weights=None, files={}, outcome=Outcome.UNSOLD), 7),
    ],
)
def test_the_exit_code_follows_the_outcome(result, code, capsys):
    assert conclude(result, JobView(), as_json=True) == print_result(result, as_json=True) == code
    assert capsys.readouterr().out.count("job.safetensors") == 2 * result.is_there


def test_python_raises_for_a_job_that_broke_off_and_names_its_weights():
    with pytest.raises(ExecutionFailed, match=r"the loss is not finite; job\.safetensors has the partial result"):
        RunOutcome(DIVERGED, [DIVERGED]).check()
