"""A request's terms take the values that the settings reference describes."""

import msgspec
import pytest

from cyxnode.gateway.jobs.submitting import TrainingFields
from cyxnode.gateway.terms import terms_given, with_terms
from cyxnode.scheduler.buyer.terms import terms_of


@pytest.mark.parametrize("value", [300, "5m"])
def test_replace_after_is_seconds_or_has_a_unit(value):
    body = msgspec.convert({"type": "training", "file": "file-1", "replace_after": value}, with_terms(TrainingFields))
    assert terms_of(terms_given(body)).replace_after_s == 300
