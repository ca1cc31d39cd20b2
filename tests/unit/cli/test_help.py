"""`--help` lists options under headings and commands by role, and leaves out what does not apply."""

import json
import re

import click

from cyxnode.common.options import Heading, grouped, heading_of, option


def sections(text):
    """The first word of each entry, by heading."""
    parts = re.split(r"^(\w[\w ]*):\n", text, flags=re.M)
    return {name: re.findall(r"^  ([\w-]+)", body, re.M) for name, body in zip(parts[1::2], parts[2::2], strict=True)}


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


def test_an_option_that_does_not_apply_is_not_shown_but_still_accepted(command, home):
    assert "--priority-fee-max" in command("wallet", "send", "--help").out
    assert "--priority-fee-max" not in command("pause", "--help").out
    assert "--tls" in command("network", "run", "--help").out
    assert "--tls" not in command("network", "create", "--help").out
    (home / "node").mkdir(parents=True, exist_ok=True)
    assert command("pause", "--priority-fee-max", "0").code == 0
    assert "priority_fee_max" in json.loads(command("config", "show", "--json", "pause").out)
