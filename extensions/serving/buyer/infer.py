"""`cyxnode.infer`: an inference job from Python."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from typing import Annotated

import msgspec
from msgspec import Meta

from ....client.requester.client import Client, in_session
from ....client.requester.finishing import warn_of
from ....client.requester.result import Result
from ....client.requester.session import JobSession
from ....common.screen import print_notes
from ....protocol.errors import LocalError
from ....protocol.evidence.verification import NOT_VERIFIED
from ....protocol.inference import InferTask
from ....protocol.language_model import check_task
from ....protocol.limits.compute import PREDICT_MAX, PROMPTS_MAX, TEMPERATURE_MICRO_MAX
from ....protocol.limits.shared import MICRO
from ....scheduler.buyer.terms import JobTerms, terms_of
from ..models.home_registry import is_model_registered
from .asking import prompts_draft, prompts_request


class _Arguments(msgspec.Struct):
    model: Annotated[str, Meta(min_length=1)]
    prompts: Annotated[tuple[str, ...], Meta(min_length=1, max_length=PROMPTS_MAX)]
    system: str
    max_tokens: Annotated[int, Meta(ge=1, le=PREDICT_MAX)]
    temperature: Annotated[float, Meta(ge=0, le=TEMPERATURE_MICRO_MAX / MICRO)]
    seed: Annotated[int, Meta(ge=0, le=2**53)]


def infer(
    model: str,
    prompts: str | Sequence[str],
    *,
    system: str = "",
    max_tokens: int = 128,
    temperature: float = 0.0,
    seed: int = 0,
    budget: str | float | None = None,
    max_cost: str | float | None = None,
    node: str | Sequence[str] | None = None,
    no_jury: bool | None = None,
    min_jurors: int | None = None,
    wait: str | timedelta | None = None,
    client: Client | None = None,
) -> Result:
    """Buy completions of a served model as a job, and return its `Result` with `answers`, cost and receipt.

    Jurors cannot verify a model on an Ollama or other server. Such a job is sold unverified with a warning, unless
    `min_jurors` refuses that. The terms are those of `Client.submit`. Raises LocalError if the job cannot be announced;
    a job that fails later says why in `reason`.
    """
    fields = {
        "model": model,
        "prompts": [prompts] if isinstance(prompts, str) else prompts,
        "system": system,
        "max_tokens": max_tokens,
        "temperature": temperature,
        "seed": seed,
    }
    try:
        arguments = msgspec.convert(fields, _Arguments)
    except msgspec.ValidationError as error:
        problem, _, path = str(error).partition(" - at `$.")
        raise LocalError(problem, field=path.rstrip("`"), fix="see help(cyxnode.infer)") from None
    task = InferTask(
        prompts=arguments.prompts,
        system=arguments.system,
        num_predict=arguments.max_tokens,
        temperature_micro=round(arguments.temperature * MICRO),
        seed=arguments.seed,
    )
    check_task(task)
    limits = {"budget": budget, "max_cost": max_cost, "wait": wait}
    terms = terms_of({"node": node, "no_jury": no_jury, "min_jurors": min_jurors, **limits})
    result = in_session(client or Client(), _run_job, arguments.model, task, terms)
    if result.answers and result.verification.verdict == NOT_VERIFIED and not terms.no_jury:
        warn_of(f"this job is {result.verification} (min_jurors=1 refuses this)")
    return result


async def _run_job(session: JobSession, model: str, task: InferTask, terms: JobTerms) -> Result:
    is_registered = is_model_registered(session.folder.parent, model)
    with prompts_draft(session.service.party, model, task, terms) as draft:
        async with draft.unless_cancelled():
            request = await prompts_request(
                session.service, model, task, terms, lambda note: print_notes([note]), is_registered=is_registered
            )
        job = await session.submit(request)
    async with session.cancelling_if_interrupted(job):
        return await session.result(job)
