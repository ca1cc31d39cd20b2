"""`cyxnode eval`: the scores of adapters on a file, beside that of their base model."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from typing import TYPE_CHECKING, Any

import click
import trio

from .....cli.options.display import current_display
from .....cli.options.seeding import IN_HOME, seed_options
from .....cli.options.settings import bundled, faucet_option, profile_options
from .....cli.submit.options import BuyerOptions, node_option, term_options
from .....cli.submit.prices import parse_budget
from .....common.options import Heading, option
from .....common.text import plain, plain_lines
from .....protocol.causes import shortened
from .....protocol.units import format_cyx
from .....scheduler.buyer.auction.sellers import Sellers
from .....scheduler.buyer.terms import JobTerms

if TYPE_CHECKING:
    from ...buyer.evaluation.comparing import EvalPlan
    from ...buyer.evaluation.results import Evaluation

ROWS_SHOWN = 5
_TEXT_MAX_CHARS = 100

DETAILS = """
With `--metric exact`, a response must equal the answer, apart from case, spacing and a final full stop. With `--metric
number`, their last numbers must be equal, and a comma separates thousands. That is the default for answers that are
numbers, or end with one after `####`, `\\boxed` or "answer is".

If the answers are a few classes, the base model is told their names, and has to choose one of them.

The same prompts are drawn each time, from the validation split if there is one. Those that any of the adapters or
their ancestors were trained on are left out. A continued run is compared with the adapter that it started from, and
`job status` lists a run's scores. A conversation is scored on its last answer.
Plain texts, preference pairs and tool calls cannot be scored.

An evaluation is a job that waits for its turn. Its responses are stored until `job delete`, so the same command buys
only those that are missing.
"""


@dataclass(frozen=True, slots=True)
class EvalOptions(BuyerOptions):
    """The options of `cyxnode eval` that do not go into `EvalSettings`."""

    adapters: tuple[str, ...]
    file: str
    node: Sellers
    as_json: bool
    terms: Mapping[str, Any]


@click.command("eval", epilog=DETAILS)
@click.argument("adapters", nargs=-1, required=True, metavar="ADAPTER...")
@click.argument("file")
@option(
    "--columns",
    metavar="COLUMN=ROLE,…",
    help="Roles of a table's columns, such as Ticket=prompt,Reply=answer (default: the run's).",
    group=Heading.DATA,
)
@option(
    "--system",
    metavar="TEXT",
    help="System message for the prompts that have none (default: the run's).",
    group=Heading.DATA,
)
@option("--skip-invalid", is_flag=True, help="Leave out rows that have errors, and list them.", group=Heading.DATA)
@option("--limit", default=200, show_default=True, help="Maximum number of prompts to draw.", group=Heading.DATA)
@option(
    "--metric",
    type=click.Choice(["exact", "number"]),
    help="Compare the whole response, or its final number (default: by the expected answers).",
    group=Heading.GENERATION,
)
@option(
    "--max-tokens",
    type=int,
    help="Maximum tokens of a response (default: by the longest answer and its reasoning).",
    group=Heading.GENERATION,
)
@option("--json", "as_json", is_flag=True, help="Print one JSON object, with every response.")
@profile_options("requester")
@seed_options(IN_HOME)
@option("--budget", default=None, help="Maximum price of all responses, in CYX.", group=Heading.PRICE)
@node_option
@term_options("wait")
@faucet_option
@bundled("options", EvalOptions)
def evaluate(options: EvalOptions, **settings: object) -> None:
    """Score adapters and their base model on the prompts and answers in FILE. ADAPTER is a folder, a fine-tuning's id
    or run name, or a sweep's name. The worker can read the prompts, and jurors do not verify the responses."""
    from .....client.requester.job_index import open_job_index
    from ...buyer.evaluation.comparing import plan_evaluation
    from ...buyer.evaluation.evaluate import eval_settings
    from ...buyer.evaluation.results import comparison_of

    terms = JobTerms(budget=parse_budget(options.budget), sellers=options.node).updated(options.terms)
    terms = replace(terms, waits_for_provider=not options.as_json or sys.stderr.isatty())
    with open_job_index(options.profile.home, options.profile.name) as job_index:
        plan = plan_evaluation(job_index, options.adapters, options.file, eval_settings(**settings))
    evaluations = trio.run(_evaluate, options, plan, terms)
    result = evaluations[0] if plan.is_one_run else comparison_of(evaluations)
    if options.as_json:
        click.echo(json.dumps(asdict(result)))
        return
    if plan.is_one_run:
        _print_first_rows(evaluations[0])
    click.echo(plain_lines(str(result)))
    if current_display().for_terms(terms).shows_prices:
        click.echo(f"cost      {format_cyx(result.cost_micro_cyx)} CYX")


def _print_first_rows(evaluation: Evaluation) -> None:
    for row in evaluation.rows[:ROWS_SHOWN]:
        for name in ("prompt", "expected", "base", "tuned"):
            label = "start" if name == "base" and evaluation.baseline != "base model" else name
            click.echo(f"{label:10}{plain(shortened(' '.join(getattr(row, name).split()), _TEXT_MAX_CHARS))}")
        click.echo()


async def _evaluate(options: EvalOptions, plan: EvalPlan, terms: JobTerms) -> list[Evaluation]:
    from .....client.requester.session import JobSession
    from .....scheduler.wire.supervision import plain_nursery
    from ...buyer.evaluation.comparing import run_evaluation

    open_buyer, folder = options.join()
    async with open_buyer(lambda event: None) as service, plain_nursery() as nursery:
        evaluations = await run_evaluation(JobSession(service, nursery, folder), plan, terms)
        nursery.cancel_scope.cancel()
    return evaluations
