"""`cyxnode submit infer`: buys completions for prompts as a job."""

from __future__ import annotations

from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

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
    prompt: tuple[str, ...]
    batch: Path | None
    system: str
    temperature: str
    top_k: int
    num_predict: int
    seed: int
    stop: tuple[str, ...] = ()

    def task(self) -> InferTask:
        """Read the prompts and return the task, validated as far as is possible without the model."""
        return make_task(
            read_prompts(self.prompt, self.batch),
            system=self.system,
            temperature=self.temperature,
            top_k=self.top_k,
            num_predict=self.num_predict,
            seed=self.seed,
            stop=self.stop,
        )


@click.command("infer")
@click.option(
    "--model",
    required=True,
    help="Model name as listed by `cyxnode market models`, or at least 8 digits of its id. Your own fine-tuning or "
    "adapter's folder of that name comes first, and is not verified.",
)
@click.option(
    "--prompt",
    multiple=True,
    help="The prompt (default, and with '-': standard input). Repeat it for several prompts.",
)
@click.option(
    "--batch",
    type=click.Path(path_type=Path, dir_okay=False, allow_dash=True),
    default=None,
    help="File with one prompt per line. Responses are returned in the same order.",
)
@generation_options(num_predict=128)
@click.option("--stop", multiple=True, help="Stop sequence: a response ends before this text. Can be repeated.")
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
    from ..buyer.chat.naming import is_path, read_folder

    model = read_folder(options.model).name if is_path(options.model) else parse_model(options.model)
    parse_budget(options.terms.get("budget"))
    task = options.task()
    if options.terms.get("wait"):
        options = options.check_network()
    else:
        options.begin_draft()

    async def make_request(service: BuyerService) -> JobRequest:
        from ....client.requester.session import JobSession
        from ....scheduler.buyer.draft import current_draft
        from ....scheduler.wire.supervision import plain_nursery
        from ..buyer.infer import named_request

        terms = replace(terms_of(options.terms), start_by_ms=options.start_by_ms)
        on_wait = None if options.estimate else partial(click.echo, err=True)
        draft = current_draft()
        async with nullcontext() if draft is None else draft.unless_cancelled(), plain_nursery() as nursery:
            session = JobSession(service, nursery, options.profile.identity()[1])
            request = await named_request(session, model, task, terms, on_wait)
            nursery.cancel_scope.cancel()
        if request.task is not None and (options.detach or options.pin):
            message = "is not possible for an adapter or a server's model, whose responses are streamed to this process"
            raise LocalError(message, field="detach" if options.detach else "pin", fix="leave it out")
        return request

    return submit_job(options, make_request)
