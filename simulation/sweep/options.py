"""The options that define a Plan, with their parsing and limits. The command line and `simulate` share them."""

from __future__ import annotations

import difflib
import math
from collections.abc import Iterable
from functools import cache
from typing import Any

import click

from ...common.options import DeclaredOption, Decorator, Heading, key_of, option, stacked
from ...ledger.endpoint.behavior import parse_behavior
from ...protocol.errors import LocalError
from ..plan import IDEAL_ENDPOINT, PEERS_MIN, PROFILES, Plan

PEERS_MAX = 5_000
SEEDS_MAX = 1_000_000
SEED_MAX = 2**53
CONCURRENCY_MAX = 1_024


class Share(click.ParamType):  # type: ignore[type-arg]
    """A click type for a fraction, written as 20% or 0.2."""

    name = "fraction"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Return the fraction as a number from 0 to 1."""
        if isinstance(value, float):
            return value
        text = str(value).strip()
        try:
            share = float(text[:-1]) / 100 if text.endswith("%") else float(text)
        except ValueError:
            share = -1.0
        if not 0 <= share <= 1:
            self.fail(f"{value!r} is not a fraction: write 20% or 0.2", param, ctx)
        return share


def _check_endpoint(context: click.Context, parameter: click.Parameter, text: str | None) -> str | None:
    if text is not None and text != IDEAL_ENDPOINT:
        parse_behavior(text)
    return text and "".join(text.split())


def _share_option(flag: str, group: Heading, help: str) -> Decorator:
    return option(flag, default="0%", show_default=True, type=Share(), help=help, group=group)


PRIVATE_FIELDS = ("removals", "accepts", "unattended", "machine_faults", "founder_sleeps")
PLAN_OPTIONS = stacked(
    option(
        "--peers",
        default=12,
        show_default=True,
        type=click.IntRange(1, PEERS_MAX),
        help=f"Simulated nodes; at least {PEERS_MIN} without --private.",
        group=Heading.WORKLOAD,
    ),
    option(
        "--minutes",
        default=5.0,
        show_default=True,
        type=click.FloatRange(0.1, 1440),
        help="Simulated duration, in minutes.",
        group=Heading.WORKLOAD,
    ),
    option(
        "--jobs",
        default=8,
        show_default=True,
        type=click.IntRange(0, 100_000),
        help="Jobs submitted.",
        group=Heading.WORKLOAD,
    ),
    option(
        "--buyers",
        "requesters",
        default=4,
        show_default=True,
        type=click.IntRange(1, 1_000),
        help="Number of buyers.",
        group=Heading.WORKLOAD,
    ),
    option(
        "--faults",
        default="none",
        show_default=True,
        type=click.Choice(sorted(PROFILES)),
        help="Profile of injected faults.",
        group=Heading.FAULTS,
    ),
    option(
        "--endpoint",
        default=None,
        metavar="BEHAVIOR,...",
        callback=_check_endpoint,
        help="How the chain's RPC endpoint behaves, as in `chain run`, or none (default: as --faults says).",
        group=Heading.FAULTS,
    ),
    option(
        "--fault-rate",
        "haste",
        default=1.0,
        show_default=True,
        type=click.FloatRange(0, 1_000),
        help="Multiplier for the rate of injected faults.",
        group=Heading.FAULTS,
    ),
    _share_option("--cheaters", Heading.FAULTS, "Fraction of participants that cheat."),
    option(
        "--decoys",
        default=8,
        show_default=True,
        type=click.IntRange(0, 100_000),
        help="Jobs per decoy job of the treasury; 0 disables decoys.",
        group=Heading.FAULTS,
    ),
    option(
        "--cancellations",
        default=0,
        type=click.IntRange(0, 1_000),
        help="Further jobs that a second process cancels, while their first process is suspended or killed.",
        group=Heading.FAULTS,
    ),
    _share_option("--real-jobs", Heading.WORKLOAD, "Fraction of jobs with the sizes of real models."),
    _share_option("--gpus", Heading.WORKLOAD, "Fraction of nodes with a GPU."),
    _share_option("--prompt-jobs", Heading.WORKLOAD, "Fraction of jobs that are LLM inference."),
    _share_option("--absent", Heading.FAULTS, "Fraction of nodes that go offline while registered as jurors."),
    _share_option(
        "--interruptions",
        Heading.FAULTS,
        "Fraction of jobs whose buyer sleeps, detaches or restarts, or whose worker sleeps or restarts.",
    ),
    _share_option("--long-jobs", Heading.WORKLOAD, "Fraction of jobs that are paid in several instalments."),
    _share_option(
        "--nights", Heading.FAULTS, "Fraction of nodes that are switched off once, for longer than any timeout."
    ),
    option(
        "--steps",
        default=0,
        type=click.IntRange(0, 100_000),
        help="Training steps of every job, at about 20 per second (default: random).",
        group=Heading.WORKLOAD,
    ),
    option(
        "--price-rule",
        type=click.Path(dir_okay=False),
        help="Python file whose function price(job, node, market) sets the providers' prices.",
        group=Heading.PRICE,
    ),
    option(
        "--rule-share",
        type=Share(),
        help="Fraction of nodes that follow --price-rule (default: 100%).",
        group=Heading.PRICE,
    ),
    option(
        "--private",
        is_flag=True,
        help="Simulate a private network, with a member list, free money and no minimum jury.",
        group=Heading.WORKLOAD,
    ),
    _share_option(
        "--removals",
        Heading.FAULTS,
        "Fraction of nodes that are removed from the private network, and try to stay connected.",
    ),
    _share_option(
        "--unattended",
        Heading.FAULTS,
        "Fraction of the private network's jobs whose buyer stays away, while owners pause, kill and evict.",
    ),
    _share_option(
        "--machine-faults",
        Heading.FAULTS,
        "Fraction of the private network's nodes whose device slows down, crashes, and lacks memory and disk.",
    ),
    option(
        "--founder-sleeps",
        is_flag=True,
        help="Switch the private network's chain and bootstrap node off once, for longer than any timeout.",
        group=Heading.FAULTS,
    ),
    _share_option(
        "--accepts",
        Heading.WORKLOAD,
        "Fraction of the private network's jobs whose buyer uses `job accept` if jurors are missing or refuse.",
    ),
    option(
        "--cheat",
        "cheats",
        multiple=True,
        help="Use only this cheating strategy, such as faker; repeatable. The manual on simulation lists them.",
        group=Heading.FAULTS,
    ),
)


@cache
def _options_by_name() -> dict[str, DeclaredOption]:
    command = click.command()(PLAN_OPTIONS(lambda: None))
    options = [parameter for parameter in command.params if isinstance(parameter, DeclaredOption)]
    return {key_of(option.opts[0]): option for option in options}


def find_option(name: str) -> DeclaredOption:
    """Return the plan's option with a name such as `rule-share` or `rule_share`. Raises LocalError."""
    options = _options_by_name()
    key = key_of(str(name))
    if key not in options:
        names = difflib.get_close_matches(key, options, n=1) or [key_of(option.opts[0]) for option in options.values()]
        fix = "set the number of seeds" if key in ("seed", "seeds") else f"use {', '.join(dict.fromkeys(names))}"
        raise LocalError("this is not an option of a simulated network", field=str(name), fix=fix)
    return options[key]


def parse_option(option: DeclaredOption, value: object) -> Any:
    """Convert a value as the command line converts its text. None gives the default. Raises LocalError."""
    if value is None:
        return getattr(Plan(seed=0), str(option.name))
    flag = option.opts[0]
    context = click.Context(click.Command(None))
    values = value if option.multiple and isinstance(value, list | tuple) else [value]
    try:
        parsed = tuple(option.type.convert(str(each), option, context) for each in values)
    except click.BadParameter as error:
        fix = f"give a value that {flag} takes; see `cyxnode sim run --help`"
        raise LocalError(error.message.rstrip("."), field=key_of(flag), fix=fix) from None
    if option.multiple:
        return parsed
    return parsed[0] if option.callback is None else option.callback(context, option, parsed[0])


def check_plans(plans: Iterable[Plan]) -> None:
    """Raise LocalError if a plan's options do not fit together, or if its price rule cannot be loaded."""
    from ...executor.price_rule import RuleFile
    from ..cheaters.recruiting import check_cheats

    rule_paths = set[str]()
    for plan in plans:
        check_cheats(plan.cheats)
        _check_network(plan)
        for name, value in (("minutes", plan.minutes), ("fault_rate", plan.haste)):
            if math.isnan(value):  # click's ranges let it pass
                raise LocalError("nan is not a number", field=name, fix="give a number")
        if plan.price_rule is not None:
            rule_paths.add(plan.price_rule)
        elif plan.rule_share is not None:
            raise LocalError("there is no price rule to follow", field="rule-share", fix="add --price-rule FILE")
    for path in sorted(rule_paths):
        with RuleFile(path) as rule_file:
            if problem := rule_file.check():
                fix = f"correct {path}, which must define price(job, node, market)"
                raise LocalError(problem, field="price-rule", fix=fix)


def _check_network(plan: Plan) -> None:
    """Raise LocalError if an option does not apply to the plan's kind of network."""
    from ..cheaters.recruiting import BIDDER_CHEATS

    if plan.private:
        if cheat := next((name for name in plan.cheats if name in BIDDER_CHEATS), None):
            fix = "leave it or --private out"
            raise LocalError(f"{cheat} needs gossiped bids, and members bid directly", field="cheat", fix=fix)
        if plan.endpoint_behavior != IDEAL_ENDPOINT:
            raise LocalError(
                "a private chain has no public endpoint", field="endpoint", fix="leave it or --private out"
            )
    elif field := next((name for name in PRIVATE_FIELDS if getattr(plan, name)), None):
        raise LocalError("this is simulated only on a private network", field=field, fix="add --private")
