"""Errors carry their details as fields, also when they come from another process or node."""

import pickle

import pytest

from cyxnode.protocol.errors import ExecutionFailed, LocatedError, PromptError, fix_of, with_fix

OVERFLOW = PromptError("has 99 tokens", field="prompt", is_too_long=True, token_counts=(99, 64), index=3)


@pytest.mark.parametrize("fix", ["", "retry", "shorten it (by half)"])
def test_the_fix_of_a_line_is_the_one_that_was_joined(fix):
    assert fix_of(with_fix("the step failed (at 7)", fix)) == fix


@pytest.mark.parametrize(
    "error", [ExecutionFailed("died", fix="retry"), LocatedError("line 7", ": bad", fix="f"), OVERFLOW]
)
def test_fields_survive_the_way_from_a_capture_process(error):
    copy = pickle.loads(pickle.dumps(error))
    assert (str(copy), vars(copy)) == (str(error), vars(error))
