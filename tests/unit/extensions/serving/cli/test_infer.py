"""`submit infer` marks the responses that a limit has cut off, and exits with an error after a failure."""

import pytest

from cyxnode.cli.submit.placing import WITHOUT_RESULT, conclude
from cyxnode.cli.submit.render import JobView
from cyxnode.client.requester.result import Result
from cyxnode.scheduler.buyer.log.phases import Outcome


@pytest.mark.parametrize(("outcome", "code"), [(Outcome.COMPLETED, 0), (Outcome.FAILED, WITHOUT_RESULT)])
def test_cut_responses_are_marked(capsys, outcome, code):
    answers = tuple({"text": reason.upper(), "stop_reason": reason} for reason in ("length", "end", "context"))
    assert conclude(Result("job", outcome, "", 0, None, answers, None), JobView(), as_json=False) == code
    output = capsys.readouterr()
    assert output.out.startswith("LENGTH\n\nEND\n\nCONTEXT\n\n")
    assert output.err.startswith("(cut off by --num-predict)\n(cut off by the model's context)\n")
