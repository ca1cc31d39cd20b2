"""`--help` lists options under headings and commands by role, and leaves out what does not apply."""

import json
import re

import click

from cyxnode.cli.essential_options import ESSENTIAL_OPTIONS
from cyxnode.cli.help import CONNECTION_HINT
from cyxnode.cli.main import cli
from cyxnode.common.options import Heading, grouped, heading_of, option


def sections(text):
    """The first word of each entry, by heading."""
    parts = re.split(r"^(\w[\w ]*):\n", text, flags=re.M)
    return {
        name: re.findall(r"^  (?:-\w, )?([\w-]+)", body, re.M)
        for name, body in zip(parts[1::2], parts[2::2], strict=True)
    }


def test_many_options_stand_under_headings_and_few_do_not(command):
    finetune = sections(command("finetune", "--help").out)
    assert "--target-modules" in finetune["LoRA"] and "--budget" in finetune["Price"] and "--json" in finetune["Output"]
    assert "--max-power" in sections(command("run", "--help").out)["Usage limits"]
    assert list(sections(command("job", "list", "--help").out)) == ["Options"]
    assert "up" in sections(command("--help").out)["Sell compute"]


def test_an_option_takes_its_own_heading_then_the_nearest_above_then_the_default():
    @click.command()
    @click.option("--first")
    @grouped(Heading.LORA)
    @click.option("--rank")
    @option("--cost", group=Heading.PRICE)
    @grouped(Heading.JOB, click.option("--show"))
    @click.option("--alpha")
    @click.option("--json")
    def example(): ...

    assert [heading_of(one).value for one in example.params] == ["Options", "LoRA", "Price", "Job", "LoRA", "Output"]


def test_an_option_that_does_not_apply_is_not_shown(command):
    assert "--tls" in command("network", "run", "--help").out
    assert "--tls" not in command("network", "create", "--help").out


def test_the_connection_options_are_listed_once_and_every_command_that_takes_them_says_where(command):
    listed = set(sections(command("config", "--help").out)["Connection options of other commands"])
    assert {"--rpc", "--program", "--commitment", "--priority-fee-max", "--seeds", "--faucet", "--key"} <= listed
    pointing = set()
    for words, definition in all_commands():
        path = " ".join(words)
        flags = {option.opts[0] for option in definition.params if heading_of(option) is Heading.CONNECTION}
        assert flags <= listed, path
        if flags:
            text = command(*words, "--help").out
            assert flags & listed_flags(text) == flags.intersection(ESSENTIAL_OPTIONS.get(path, "").split()), path
            assert " ".join(text.split()).count(CONNECTION_HINT) == 1, path
            pointing.add(path)
    assert {"eval", "finetune", "job list", "status", "wallet send"} <= pointing
    assert CONNECTION_HINT not in command("keygen", "--help").out


def test_a_connection_option_is_still_accepted(command, home):
    (home / "node").mkdir(parents=True, exist_ok=True)
    assert command("pause", "--priority-fee-max", "0").code == 0
    assert "priority_fee_max" in json.loads(command("config", "show", "--json", "pause").out)


def all_commands(group=cli, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        subcommand = group.get_command(context, name)
        yield (*path, name), subcommand
        if isinstance(subcommand, click.Group):
            yield from all_commands(subcommand, (*path, name))


def listed_flags(text):
    return {word for words in sections(text).values() for word in words if word.startswith("--")} - {"--help"}


def test_short_help_has_at_most_a_dozen_options_and_points_to_the_rest(command):
    shortened = set()
    for words, definition in all_commands():
        path = " ".join(words)
        short = command(*words, "-h")
        full = command(*words, "--help")
        assert short.code == full.code == 0, path
        if len(listed_flags(full.out)) <= 12:
            assert short.out == full.out, path
            continue
        shortened.add(path)
        flags = listed_flags(short.out)
        required = {param.opts[0] for param in definition.params if isinstance(param, click.Option) and param.required}
        assert required <= flags < listed_flags(full.out), path
        assert len(flags) == len(ESSENTIAL_OPTIONS[path].split()) <= 12, path
        assert f"{path} --help` shows all" in " ".join(short.out.split())
        assert sections(short.out).get("Commands") == sections(full.out).get("Commands")
    assert shortened == set(ESSENTIAL_OPTIONS)


def test_short_help_wins_over_invalid_options(command):
    result = command("finetune", "--epochs", "many", "-h")
    assert result.code == 0
    assert "--quantize" in listed_flags(result.out)
    assert "--commitment" not in listed_flags(result.out)


def test_finetune_does_not_mention_a_job_file(command):
    assert "job file" not in " ".join(command("finetune", "--help").out.split())
