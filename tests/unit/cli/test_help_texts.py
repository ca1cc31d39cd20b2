"""Every command, option and argument has help, in standard terms; renamed flags and keys keep their former names."""

import re

import click
import pytest

from cyxnode.cli.main import COMMANDS, cli
from cyxnode.protocol.errors import LocalError
from cyxnode.scheduler.buyer.terms import terms_of
from support.harness.command_line import refused

HOME_MADE = re.compile(
    r"\b(haste|purses?|Rolls?|shelf|shelves|graphics cards?|processors?|pictures?|held[- ]out|vectors|pace|at once|"
    r"side by side|news|goes on|go on|anew|strangers?|laws?|worlds?|happenings?|troubles?|play money|fined|by lot|"
    r"trainings|chronicles?|requesters)\b"
)


def commands(command=cli, path="cyxnode"):
    yield path, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            if not (inner := command.get_command(context, name)).hidden:
                yield from commands(inner, f"{path} {name}")


def options_of(command):
    return [one for one in command.params if isinstance(one, click.Option) and not one.hidden]


def test_every_command_option_and_argument_has_help():
    missing = []
    for path, command in commands():
        missing += [path] * (not command.help)
        missing += [f"{path} {one.opts[0]}" for one in options_of(command) if not one.help]
        for argument in (one for one in command.params if isinstance(one, click.Argument)):
            names = re.findall(r"[A-Z_]+", argument.metavar or argument.name.upper())
            missing += [f"{path} {name}" for name in names if name not in (command.help or "")]
    assert missing == []


def test_help_texts_use_standard_terms():
    texts = {f"the summary of {name}": entry[1] for name, entry in COMMANDS.items()}
    for path, command in commands():
        texts[path] = f"{command.help} {command.epilog or ''}"
        texts |= {f"{path} {one.opts[0]}": f"{' '.join(one.opts)} {one.help}" for one in options_of(command)}
    assert {where: found for where, text in texts.items() if (found := HOME_MADE.findall(text))} == {}


def test_an_error_names_the_flag_and_not_its_variable_in_the_code(command):
    refused(command("sim", "run", "--fault-rate", "often"), "fault_rate")


def test_the_value_of_time_keeps_its_former_name():
    assert terms_of({"value_of_time": "0.5"}) == terms_of({"second_is_worth": "0.5"}) != terms_of({})
    with pytest.raises(LocalError, match="value_of_time: "):
        terms_of({"value_of_time": "soon"})
    with pytest.raises(LocalError, match="second_is_worth: conflicts with value_of_time"):
        terms_of({"value_of_time": 1, "second_is_worth": 2})
