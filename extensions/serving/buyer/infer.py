"""`cyxnode.infer`: an inference job from Python."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Annotated

import msgspec
from msgspec import Meta

from ....client.requester.client import Client, home_of, in_session
from ....client.requester.result import Result
from ....client.requester.session import JobSession
from ....client.requester.stored_limits import with_stored_limits
from ....common.screen import print_notes
from ....protocol.evidence.verification import NOT_VERIFIED
from ....protocol.inference import InferTask
from ....protocol.language_model import check_task
from ....protocol.limits.compute import PREDICT_MAX, PROMPTS_MAX, TEMPERATURE_MICRO_MAX
from ....protocol.limits.shared import MICRO
from ....scheduler.buyer.request import JobRequest
from ....scheduler.buyer.terms import JobTerms, terms_of
from ..models.home_registry import registered_model
from ..router.hosts import Hosts
from ..router.providers import HostedModel, ModelProviders
from .asking import check_model_kind, checked_arguments, inference_request, prompts_draft, prompts_request
from .chat.naming import find_own_model


class _Arguments(msgspec.Struct):
    model: Annotated[str, Meta(min_length=1)]
    prompts: Annotated[tuple[str, ...], Meta(min_length=1, max_length=PROMPTS_MAX)]
    system: str
    max_tokens: Annotated[int, Meta(ge=1, le=PREDICT_MAX)]
    temperature: Annotated[float, Meta(ge=0, le=TEMPERATURE_MICRO_MAX / MICRO)]
    seed: Annotated[int, Meta(ge=0, le=2**53)]
    stop: tuple[str, ...]


def infer(
    model: str,
    prompts: str | Sequence[str],
    *,
    system: str = "",
    max_tokens: int = 128,
    temperature: float = 0.0,
    seed: int = 0,
    stop: str | Sequence[str] = (),
    budget: str | float | None = None,
    max_cost: str | float | None = None,
    node: str | Sequence[str] | None = None,
    no_jury: bool | None = None,
    min_jurors: int | None = None,
    wait: str | timedelta | None = None,
    client: Client | None = None,
) -> Result:
    """Buy completions of a served model as a job, and return its `Result` with `answers`, cost and receipt.

    Your own run or adapter's folder comes before a served model of that name. Jurors cannot verify it, or a model on an
    Ollama or other server. Such a job is sold unverified with a note, unless `min_jurors` refuses that. The terms
    are those of `Client.submit`. Raises LocalError if the job cannot be announced; a job that fails later says why in
    `reason`. A response that `max_tokens` has cut off has the `stop_reason` "length". One that reaches a text of
    `stop` ends before it, with "stop_sequence".
    """
    fields = {
        "model": model,
        "prompts": [prompts] if isinstance(prompts, str) else prompts,
        "system": system,
        "max_tokens": max_tokens,
        "temperature": temperature,
        "seed": seed,
        "stop": [stop] if isinstance(stop, str) else stop,
    }
    arguments = checked_arguments(fields, _Arguments, "see help(cyxnode.infer)")
    task = InferTask(
        prompts=arguments.prompts,
        system=arguments.system,
        num_predict=arguments.max_tokens,
        temperature_micro=round(arguments.temperature * MICRO),
        seed=arguments.seed,
        stop=arguments.stop or msgspec.UNSET,
    )
    check_task(task)
    limits: dict[str, object] = {"budget": budget, "max_cost": max_cost, "wait": wait, "node": node}
    limits |= {"no_jury": no_jury, "min_jurors": min_jurors}
    client = client or Client()
    terms = terms_of(with_stored_limits(home_of(client), ("submit", "infer"), limits))
    result = in_session(client, _run_job, arguments.model, task, terms)
    if result.answers and result.verification.verdict == NOT_VERIFIED and not terms.no_jury:
        print_notes([f"this job is {result.verification} (min_jurors=1 refuses this)"])
    return result


async def named_request(
    session: JobSession, model: str, task: InferTask, terms: JobTerms, on_wait: Callable[[str], None] | None
) -> JobRequest:
    """Build an inference job for the buyer's own model of this name, or else for the served one."""
    service = session.service
    own_model = await find_own_model(session, model)
    if isinstance(own_model, HostedModel):
        if terms.min_jurors:
            check_model_kind(ModelProviders(model, b"", {}, hosted=own_model), service.presence.alive(), judged=True)
        hosts = Hosts(service)
        providers = await hosts.prepare(await hosts.store(own_model), await service.resolve(terms.sellers))
        return inference_request(providers, task, terms)
    is_registered = registered_model(session.folder.parent, model) is not None
    request = await prompts_request(service, own_model or model, task, terms, on_wait, is_registered=is_registered)
    return replace(request, model=model)


async def _run_job(session: JobSession, model: str, task: InferTask, terms: JobTerms) -> Result:
    with prompts_draft(session.service.party, model, task, terms) as draft:
        async with draft.unless_cancelled():
            request = await named_request(session, model, task, terms, lambda note: print_notes([note]))
        job = await session.submit(request)
    async with session.cancelling_if_interrupted(job):
        return await session.result(job)
