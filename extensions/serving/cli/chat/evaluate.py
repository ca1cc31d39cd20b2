"""`cyxnode eval`: an adapter's score on a file, beside that of its base model."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING

import click
import trio

from .....cli.options.display import current_display
from .....cli.options.seeding import IN_HOME, seed_options
from .....cli.options.settings import bundled, faucet_option, profile_options
from .....cli.submit.options import BuyerOptions, node_option
from .....cli.submit.prices import parse_budget
from .....common.options import Heading, option
from .....common.screen import PHASE_LINES_S, log_line
from .....common.text import plain, plain_lines
from .....protocol.causes import shortened
from .....protocol.units import format_cyx
from .....scheduler.buyer.auction.sellers import Sellers
from .....scheduler.buyer.terms import JobTerms

if TYPE_CHECKING:
    from ...buyer.evaluation.evaluator import Evaluation, Evaluator
    from ...router.providers import HostedModel

ROWS_SHOWN = 5
_TEXT_MAX_CHARS = 100

DETAILS = """
With `--metric exact`, a response must equal the answer, apart from case, spacing and a final full stop. With `--metric
number`, their last numbers must be equal, and a comma separates thousands. That is the default for answers that are
numbers, or end with one after `####`, `\\boxed` or "answer is".

The same prompts are drawn each time, from the validation split if there is one. Those that the adapter or
its ancestors were trained on are left out. A continued run is compared with the adapter that it started from, and
`job status` lists a run's scores. A conversation is scored on its last answer.
Plain texts, preference pairs and tool calls cannot be scored.
"""


@dataclass(frozen=True, slots=True)
class EvalOptions(BuyerOptions):
    """The options of `cyxnode eval` that do not go into `EvalSettings`."""

    adapter: str
    file: str
    node: Sellers
    as_json: bool


@click.command("eval", epilog=DETAILS)
@click.argument("adapter")
@click.argument("file")
@option(
    "--columns",
    metavar="COLUMN=ROLE,…",
    help="Roles of a table's columns, such as Ticket=prompt,Reply=answer.",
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
@faucet_option
@bundled("options", EvalOptions)
def evaluate(options: EvalOptions, **settings: object) -> None:
    """Score an adapter and its base model on the prompts and answers in FILE. ADAPTER is a folder, or a fine-tuning's
    id or run name. The worker can read the prompts, and jurors do not verify the responses."""
    from ...buyer.chat.naming import is_path, read_folder
    from ...buyer.evaluation.evaluate import evaluator_for

    terms = JobTerms(budget=parse_budget(options.budget), sellers=options.node)
    evaluator = evaluator_for(options.file, **settings)
    source = read_folder(options.adapter) if is_path(options.adapter) else options.adapter
    evaluation = trio.run(_evaluate, options, source, evaluator, terms)
    if options.as_json:
        click.echo(json.dumps(asdict(evaluation)))
        return
    for row in evaluation.rows[:ROWS_SHOWN]:
        for name in ("prompt", "expected", "base", "tuned"):
            label = "start" if name == "base" and evaluation.baseline != "base model" else name
            click.echo(f"{label:10}{plain(shortened(' '.join(getattr(row, name).split()), _TEXT_MAX_CHARS))}")
        click.echo()
    click.echo(plain_lines(str(evaluation)))
    if current_display().for_terms(terms).shows_prices:
        click.echo(f"cost      {format_cyx(evaluation.cost_micro_cyx)} CYX")


async def _evaluate(
    options: EvalOptions, source: str | HostedModel, evaluator: Evaluator, terms: JobTerms
) -> Evaluation:
    from .....client.requester.session import JobSession
    from .....scheduler.wire.supervision import plain_nursery
    from ...buyer.evaluation.buying import buy_evaluation

    open_buyer, folder = options.join()
    async with open_buyer(lambda event: None) as service, plain_nursery() as nursery:
        nursery.start_soon(_show_progress, evaluator)
        evaluation = await buy_evaluation(JobSession(service, nursery, folder), source, evaluator, terms)
        nursery.cancel_scope.cancel()
    return evaluation


async def _show_progress(evaluator: Evaluator) -> None:
    started_at = trio.current_time()
    while True:
        await trio.sleep(PHASE_LINES_S)
        log_line(trio.current_time() - started_at, "evaluating", f"{evaluator.progress:.0%} of the responses")
