"""--wait takes a duration, and remains a flag before any other word."""

import click
import pytest

from cyxnode.cli.options.wait import WaitOption


@pytest.mark.parametrize(
    ("word", "is_duration"),
    [("10m", True), ("2 hours", True), ("1h30m", True), ("20newsgroups", False), ("2wikimultihop", False)],
)
def test_a_dataset_whose_name_begins_with_a_digit_is_no_duration(word, is_duration):
    command = click.Command("finetune", params=[WaitOption(["--wait"]), click.Argument(["data"], required=False)])
    parameters = command.make_context("finetune", ["--wait", word]).params
    assert parameters == ({"wait": word, "data": None} if is_duration else {"wait": None, "data": word})
