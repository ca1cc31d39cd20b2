"""An option that takes a bare number as a duration also takes a unit."""

from datetime import timedelta

import click
import pytest
from jsonschema import Draft202012Validator

from cyxnode.cli.market import nodes
from cyxnode.cli.provider.down import down
from cyxnode.cli.provider.up import up
from cyxnode.cli.submit.predict import submit_predict
from cyxnode.cli.submit.train import submit_train
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import terms_of


def parsed(command, flag, text):
    option = next(option for option in command.params if flag in option.opts)
    return option.type_cast_value(click.Context(command), text)


@pytest.mark.parametrize(
    ("command", "flag", "values"),
    [
        (down, "--timeout", {"30": 30, "30s": 30, "2m": 120, "1.5h": 5_400, "0": 0, "0s": 0}),
        (nodes, "--wait", {"2.5": 2.5, "20s": 20, "1min": 60}),
        (up, "--when-idle", {"10": 10, "10m": 10, "90s": 1.5, "1h": 60}),
        (submit_predict, "--replace-after", {"45": 45, "45s": 45, "5m": 300}),
    ],
)
def test_a_duration_may_have_a_unit(command, flag, values):
    assert {text: parsed(command, flag, text) for text in values} == values
    for text in ("soon", "30x", "-1", "nan", "9d", ""):
        with pytest.raises(LocalError) as raised:
            parsed(command, flag, text)
        assert raised.value.field.replace("_", "-") == flag[2:] and "such as" in raised.value.fix


@pytest.mark.parametrize("text", ["300", "5m"])
def test_a_job_stores_replace_after_in_seconds(text):
    value_type = FinetuneSpec.settings()["replace_after"].type
    spec = FinetuneSpec.parse({"replace_after": value_type.from_text(parsed(submit_train, "--replace-after", text))})
    assert spec.replace_after == spec.terms().replace_after_s == 300


@pytest.mark.parametrize(("value", "is_valid"), [(300, True), ("5m", True), (5, False), (True, False)])
def test_the_schema_of_replace_after_allows_a_unit(value, is_valid):
    schema = FinetuneSpec.settings()["replace_after"].type.schema
    assert Draft202012Validator(schema).is_valid(value) == is_valid


@pytest.mark.parametrize("value", [300, "300", "5m", timedelta(minutes=5)])
def test_a_term_reads_a_duration_as_a_flag_does(value):
    assert terms_of({"replace_after": value}).replace_after_s == 300


@pytest.mark.parametrize("value", [29, "2d", True, [300], float("nan"), 10**400, timedelta(0)], ids=range(7))
def test_a_term_refuses_any_other_value(value):
    with pytest.raises(LocalError, match="is not allowed") as raised:
        terms_of({"replace_after": value})
    assert raised.value.field == "replace_after" and "30 to 86400 seconds" in raised.value.fix
