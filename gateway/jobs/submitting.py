"""`POST /v1/jobs`: prompts for one model, a packed training, or a model graph. Jurors verify its result."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any, Literal

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import Response

from ...client.asking import inference_request
from ...client.requester.packed import read_packed
from ...frontend.graphs.request import GraphJobRequest
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.request import JobRequest
from ...scheduler.buyer.terms import terms_of
from ..auth.orders import Orders
from ..dialects.fields import Body, read_object
from ..dialects.reply import written
from ..dialects.sampling import SamplingFields, Temperature
from ..dialects.tasks import Text, checked, form_of, tokens_of
from ..files.files import Files
from ..routing.market import Market
from ..terms import terms_given, with_terms
from .graphs import GraphPacker

HARMLESS = frozenset(["client_key", "metadata", "timestamp"])


class JobFields(SamplingFields, kw_only=True):
    """An inference job. `budget` limits its contract prices and `max_cost` its total cost, in CYX."""

    model: str
    prompt: Text | list[Text]
    type: str = "inference"
    system: str = ""
    max_tokens: int | None = None
    temperature: Temperature = 0
    seed: int = 0
    response_format: dict[str, Any] | None = None


class TrainingFields(msgspec.Struct, kw_only=True):
    """A training job. `file` is the id of an upload from `cyxnode submit train --pack`. Limits, in CYX, override its
    own."""

    type: Literal["training"]
    file: str


_OF_THE_CAPTURE = ("memory_mb", "patience")  # they are checked against the captured job, and packed with it
JOB = Body(with_terms(JobFields, (*_OF_THE_CAPTURE, "instalment", "required_device")), harmless=HARMLESS)
TRAINING = Body(with_terms(TrainingFields, _OF_THE_CAPTURE), harmless=HARMLESS)
GRAPH = Body(with_terms(GraphJobRequest, (*_OF_THE_CAPTURE, "max_cost")), harmless=HARMLESS)  # it has payment_amount


async def submit(market: Market, orders: Orders, packer: GraphPacker, request: Request) -> Response:
    """Submit an inference or training job. Returns just before the job is announced."""
    key = request.scope["key"]
    fields = await read_object(request)
    files = Files(orders.budgets.keys.folder_of(key))
    more = dict[str, list[str]]()
    if fields.keys() & {"model_definition", "dataset_uri"}:
        if "type" in fields and "job_type" not in fields:
            fields["job_type"] = fields.pop("type")
        job, more["notes"] = await _graph(market, packer, files, GRAPH.of(fields))
    elif fields.get("type") == "training":
        job = await _training(market, files, TRAINING.of(fields))
    else:
        job = await _answers(market, JOB.of(fields))
    name = await orders.place(key, job)
    now = datetime.now(UTC)
    starts = now + timedelta(seconds=market.service.starts_in_s(job) or 0)
    told = {"submitted_at": now.isoformat(), "estimated_start": starts.isoformat()}
    return written({"job_id": name, "status": "pending", **told, **more}, status=202)


async def _graph(
    market: Market, packer: GraphPacker, files: Files, asked: GraphJobRequest
) -> tuple[JobRequest, list[str]]:
    given = msgspec.structs.asdict(asked)
    own = GraphJobRequest(**{name: given.pop(name) for name in GraphJobRequest.__struct_fields__})
    terms_of(given)  # before the data is fetched
    job, notes = await packer.pack(own, files)
    return replace(job, terms=replace(job.terms.updated(given), sellers=Sellers(only=market.only))), notes


async def _training(market: Market, files: Files, asked: TrainingFields) -> JobRequest:
    job = await trio.to_thread.run_sync(read_packed, files.path(files.records.get(asked.file)))
    terms = job.terms.updated(terms_given(asked))
    return replace(
        job, terms=replace(terms, budget=terms.budget or job.terms.budget, sellers=Sellers(only=market.only))
    )


async def _answers(market: Market, asked: JobFields) -> JobRequest:
    if asked.type not in ("inference", "infer"):
        raise LocalError("is not a supported job type", field="type", fix="inference or training")
    task = InferTask(
        prompts=(asked.prompt,) if isinstance(asked.prompt, str) else tuple(asked.prompt),
        system=asked.system,
        form=form_of(asked.response_format, "response_format"),
        num_predict=tokens_of(asked.max_tokens),
        **asked.sampling,
    )
    served = await market.find(asked.model, vectors=False, judged=True)
    return inference_request(served, checked(task, "prompt"), terms_of(terms_given(asked)))
