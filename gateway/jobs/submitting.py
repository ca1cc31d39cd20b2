"""`POST /v1/jobs`: submits prompts, a packed training job or a model graph as a job that jurors verify."""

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
from ..dialects.reply import json_response
from ..dialects.sampling import SamplingFields, Temperature
from ..dialects.tasks import Text, output_token_limit, parse_output_schema, validate_task
from ..files.files import Files
from ..routing.market import Market
from ..terms import terms_given, with_terms
from .graphs import GraphPacker

IGNORED_FIELDS = frozenset(["client_key", "metadata", "timestamp"])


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
    """A packed training job.

    `file` is the id of an uploaded file from `cyxnode submit train --pack`. Limits given here, in CYX, override those
    in the file.
    """

    type: Literal["training"]
    file: str


_CAPTURE_TERMS = ("memory_mb", "patience")  # they are checked against the captured job, and packed with it
JOB = Body(with_terms(JobFields, (*_CAPTURE_TERMS, "instalment", "required_device")), ignored=IGNORED_FIELDS)
TRAINING = Body(with_terms(TrainingFields, _CAPTURE_TERMS), ignored=IGNORED_FIELDS)
# A graph job has `payment_amount` in place of `max_cost`.
GRAPH = Body(with_terms(GraphJobRequest, (*_CAPTURE_TERMS, "max_cost")), ignored=IGNORED_FIELDS)


async def submit(market: Market, orders: Orders, packer: GraphPacker, request: Request) -> Response:
    """Submit an inference or training job. Returns just before the job is announced."""
    key = request.scope["key"]
    fields = await read_object(request)
    files = Files(orders.budgets.keys.folder_of(key))
    extra_fields = dict[str, list[str]]()
    if fields.keys() & {"model_definition", "dataset_uri"}:
        if "type" in fields and "job_type" not in fields:
            fields["job_type"] = fields.pop("type")
        job, extra_fields["notes"] = await _graph_request(market, packer, files, GRAPH.parse(fields))
    elif fields.get("type") == "training":
        job = await _training_request(market, files, TRAINING.parse(fields))
    else:
        job = await _prompts_request(market, JOB.parse(fields))
    job_id = await orders.place(key, job)
    now = datetime.now(UTC)
    starts_at = now + timedelta(seconds=market.service.starts_in_s(job) or 0)
    times = {"submitted_at": now.isoformat(), "estimated_start": starts_at.isoformat()}
    return json_response({"job_id": job_id, "status": "pending", **times, **extra_fields}, status=202)


async def _graph_request(
    market: Market, packer: GraphPacker, files: Files, body: GraphJobRequest
) -> tuple[JobRequest, list[str]]:
    values = msgspec.structs.asdict(body)
    graph_request = GraphJobRequest(**{name: values.pop(name) for name in GraphJobRequest.__struct_fields__})
    terms_of(values)  # before the data is fetched
    job, notes = await packer.pack(graph_request, files)
    return replace(job, terms=replace(job.terms.updated(values), sellers=Sellers(only=market.only))), notes


async def _training_request(market: Market, files: Files, body: TrainingFields) -> JobRequest:
    job = await trio.to_thread.run_sync(read_packed, files.path(files.records.get(body.file)))
    terms = job.terms.updated(terms_given(body))
    return replace(
        job, terms=replace(terms, budget=terms.budget or job.terms.budget, sellers=Sellers(only=market.only))
    )


async def _prompts_request(market: Market, body: JobFields) -> JobRequest:
    if body.type not in ("inference", "infer"):
        raise LocalError("is not a supported job type", field="type", fix="inference or training")
    task = InferTask(
        prompts=(body.prompt,) if isinstance(body.prompt, str) else tuple(body.prompt),
        system=body.system,
        form=parse_output_schema(body.response_format, "response_format"),
        num_predict=output_token_limit(body.max_tokens),
        **body.sampling,
    )
    providers = await market.find(body.model, vectors=False, judged=True)
    return inference_request(providers, validate_task(task, "prompt"), terms_of(terms_given(body)))
