"""Errors carry their details as fields, also when they come from another process or node."""

import pickle

import pytest

from cyxnode.protocol.errors import ExecutionFailed, LocatedError
from cyxnode.protocol.phrases.refusals import prompt_refusal

OVERFLOW = "has 99 tokens, and the context of the model is 64"


def test_a_workers_refusal_becomes_fields():
    error = prompt_refusal(f"task.prompts[3]: {OVERFLOW} (fix: shorten it (by half))")
    assert (error.index, error.fix) == (3, "shorten it (by half)")
    error = error.for_field("input[7]")
    assert (error.is_too_long, error.token_counts, error.message) == (True, (99, 64), OVERFLOW)
    assert not prompt_refusal("is empty").is_too_long


@pytest.mark.parametrize(
    "error", [ExecutionFailed("died", fix="retry"), LocatedError("line 7", ": bad", fix="f"), prompt_refusal(OVERFLOW)]
)
def test_fields_survive_the_way_from_a_capture_process(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (str(copy), vars(copy)) == (str(error), vars(error))
