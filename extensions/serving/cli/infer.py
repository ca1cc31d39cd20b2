"""`cyxnode submit infer`: buys completions for prompts as a job."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import bundled, faucet_option, profile_options
from ....cli.submit.options import SubmitOptions, job_control_options, term_options
from ....cli.submit.placing import submit_job
from ....cli.submit.prices import parse_budget
from ....common.options import Heading, option
from ....protocol.errors import LocalError
from ....scheduler.buyer.terms import terms_of
from .generation import generation_options
from .prompts import make_task, parse_model, read_prompts

if TYPE_CHECKING:
    from ....protocol.inference import InferTask
    from ....scheduler.buyer.request import JobRequest
    from ....scheduler.buyer.service import BuyerService


@dataclass(frozen=True, slots=True)
class InferOptions(SubmitOptions):
    """The options of `cyxnode submit infer`."""

    kind = "infer"
    model: str
    prompt: str | None
    batch: Path | None
    system: str
    temperature: str
    top_k: int
    num_predict: int
    seed: int

    def task(self) -> InferTask:
        """Read the prompts and return the task, validated as far as is possible without the model."""
        return make_task(
            read_prompts(self.prompt, self.batch),
            system=self.system,
            temperature=self.temperature,
            top_k=self.top_k,
            num_predict=self.num_predict,
            seed=self.seed,
        )


class _PromptOption(click.Option):
    """Keeps the last of several values, as every option does, but warns that the others are dropped."""

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        parser.add_option(obj=self, opts=self.opts, dest=self.name, action="append")

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        if prompts := opts.get("prompt"):
            if len(prompts) > 1 and not ctx.resilient_parsing:
                fix = "give --batch a file with one prompt per line"
                click.echo(f"warning: only the last of {len(prompts)} --prompt values is sent (fix: {fix})", err=True)
            opts = {**opts, "prompt": prompts[-1]}
        return super().handle_parse_result(ctx, opts, args)


@click.command("infer")
@click.option(
    "--model", required=True, help="Model name as listed by `cyxnode market models`, or at least 8 digits of its id."
)
@click.option(
    "--prompt",
    cls=_PromptOption,
    default=None,
    help="The prompt (default, and with '-': standard input). For several, use --batch.",
)
@click.option(
    "--batch",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    default=None,
    help="File with one prompt per line. Responses are returned in the same order.",
)
@generation_options(num_predict=128)
@profile_options("requester")
@seed_options(IN_HOME)
@term_options("budget", "max_cost", "min_jurors", "no_jury", "node", "wait")
@job_control_options
@click.option(
    "--output", type=click.Path(path_type=Path), default=None, help="Folder for the responses and the receipt."
)
@option("--estimate", is_flag=True, help="Print the live price range and stop.", group=Heading.PRICE)
@faucet_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object at the end.")
@bundled("options", InferOptions)
def submit_infer(options: InferOptions) -> int:
    """Buy completions that jurors verify, if there are any. The worker and its jurors can read the prompts and
    responses, and so can their replacements after a failover. A model on an Ollama or other server is sold
    unverified on any network, unless --min-jurors refuses that."""
    model = parse_model(options.model)
    parse_budget(options.terms.get("budget"))
    task = options.task()
    if options.terms.get("wait"):
        options = options.check_network()
    else:
        options.begin_draft()

    async def make_request(service: BuyerService) -> JobRequest:
        from ....scheduler.buyer.draft import current_draft
        from ..buyer.asking import prompts_request
        from ..models.home_registry import is_model_registered

        terms = replace(terms_of(options.terms), start_by_ms=options.start_by_ms)
        on_wait = None if options.estimate else partial(click.echo, err=True)
        is_registered = is_model_registered(options.profile.home, model)
        draft = current_draft()
        async with nullcontext() if draft is None else draft.unless_cancelled():
            request = await prompts_request(service, model, task, terms, on_wait, is_registered=is_registered)
        if request.task is not None and (options.detach or options.pin):
            message = "is not possible for a model on a server, whose responses are streamed to this process"
            raise LocalError(message, field="detach" if options.detach else "pin", fix="leave it out")
        return request

    return submit_job(options, make_request)
