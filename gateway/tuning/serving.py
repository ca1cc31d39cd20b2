"""The endpoints of OpenAI's fine-tuning API, under `/v1/fine_tuning/jobs`."""

from __future__ import annotations

import secrets
import time
from pathlib import Path
from typing import Any

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ...frontend.finetuning.settings import FinetuneSettings
from ...protocol.errors import LocalError
from ...protocol.precision import parse_precision
from ..auth.keys import Key
from ..dialects.fields import Body
from ..dialects.reply import json_response
from ..files.files import Files
from ..files.record_store import paginate
from ..terms import terms_given, with_terms
from .adapters import PREFIX
from .tuner import Tuner, validate_hyperparameters
from .tuning import Hyperparameters, Interval, Method, Tuning

NEUTRAL_VALUES: dict[str, tuple[Any, ...]] = {"integrations": ([],)}


class TuningFields(msgspec.Struct, kw_only=True):
    """A fine-tuning request. `budget` limits its contract prices and `max_cost` its total cost, in CYX."""

    model: str
    training_file: str
    validation_file: str | None = None
    hyperparameters: Hyperparameters | None = None
    method: Method = Method()
    seed: int | None = None
    suffix: str | None = None
    metadata: dict[str, str] | None = None
    precision: str | None = None
    eval_steps: Interval | None = None
    save_steps: Interval | None = None
    best: bool = False


TUNING = Body(with_terms(TuningFields), NEUTRAL_VALUES)


async def create_tuning(tuner: Tuner, request: Request) -> Response:
    """Create a fine-tuning job."""
    key: Key = request.scope["key"]
    body = await TUNING.read(request)
    files = Files(tuner.keys.folder_of(key))
    for field, name in (("training_file", body.training_file), ("validation_file", body.validation_file)):
        if name is not None and files.records.get(name).purpose != "fine-tune":
            raise LocalError("was uploaded for another purpose", field=field, fix="upload it with purpose=fine-tune")
    starting_file = tuner.adapter_file(key, body.model) if body.model.startswith(PREFIX) else None
    is_path = body.model.startswith((".", "/", "~")) or body.model.endswith(".gguf") or _exists_locally(body.model)
    if is_path and not key.sees_all:
        raise LocalError("is a local path", field="model", fix="give a Hugging Face model, as owner/name")
    method, hyperparameters = _parse_method(body)
    terms = terms_given(body)
    for field, value in (("eval_steps", body.eval_steps), ("best", body.best), ("patience", terms.get("patience"))):
        if value and body.validation_file is None:
            raise LocalError("needs a validation set", field=field, fix="give validation_file")
    job = Tuning(
        id=f"ftjob-{secrets.token_hex(12)}",
        model=body.model,
        training_file=body.training_file,
        validation_file=body.validation_file,
        created_at=int(time.time()),
        hyperparameters=validate_hyperparameters(hyperparameters),
        method=method,
        seed=secrets.randbelow(2**31) if body.seed is None else abs(body.seed) % 2**31,
        budget=str(terms.get("budget", 0)),
        max_cost=str(terms["max_cost"]) if "max_cost" in terms else None,
        terms=terms,
        eval_steps=body.eval_steps,
        save_steps=body.save_steps,
        best=body.best,
        starting_file=starting_file,
        metadata=body.metadata,
        suffix=body.suffix,
        precision=None if body.precision is None else parse_precision(body.precision),
    )
    tuner.jobs(key).add(job)
    tuner.begin(key, job)
    return json_response(job)


def _parse_method(body: TuningFields) -> tuple[Method, Hyperparameters]:
    """Return the request's method and the hyperparameters common to all methods. Raises LocalError if invalid."""
    method = body.method
    other_type = "supervised" if method.type == "dpo" else "dpo"
    if getattr(method, other_type) is not None:
        raise LocalError(
            f"cannot be used when the type is {method.type}", field=f"method.{other_type}", fix="leave it out"
        )
    try:
        FinetuneSettings(beta=method.beta)
    except LocalError as error:
        raise LocalError(error.message, field="method.dpo.hyperparameters.beta", fix=error.fix) from None
    method_settings = method.dpo or method.supervised
    hyperparameters = body.hyperparameters or (
        method_settings.hyperparameters if method_settings else Hyperparameters()
    )
    return method, Hyperparameters(
        **{name: getattr(hyperparameters, name) for name in Hyperparameters.__struct_fields__}
    )


def _exists_locally(model: str) -> bool:
    """Return whether `model` is an existing local path, which would take precedence over a hub name."""
    try:
        return Path(model).exists()
    except (OSError, ValueError):  # too long for a path, or contains a NUL
        return False


async def list_tunings(tuner: Tuner, request: Request) -> Response:
    """List fine-tuning jobs, newest first."""
    metadata_filter = {
        (name[9:-1], value) for name, value in request.query_params.items() if name.startswith("metadata[")
    }
    jobs = tuner.jobs(request.scope["key"]).all()
    return paginate([job for job in jobs if metadata_filter <= (job.metadata or {}).items()], request)


async def show_tuning(tuner: Tuner, request: Request) -> Response:
    """Get the status of a fine-tuning job."""
    return json_response(tuner.jobs(request.scope["key"]).get(request.path_params["name"]))


async def cancel_tuning(tuner: Tuner, request: Request) -> Response:
    """Cancel a fine-tuning job. Completed work is paid."""
    key: Key = request.scope["key"]
    return json_response(await tuner.cancel(key, tuner.jobs(key).get(request.path_params["name"])))


async def list_events(tuner: Tuner, request: Request) -> Response:
    """List the events of a fine-tuning job, newest first."""
    key: Key = request.scope["key"]
    return paginate(tuner.events(key, tuner.jobs(key).get(request.path_params["name"])), request)


async def list_checkpoints(tuner: Tuner, request: Request) -> Response:
    """List the checkpoints of a fine-tuning job that are paid so far, the last step first."""
    key: Key = request.scope["key"]
    return paginate(tuner.checkpoints(key, tuner.jobs(key).get(request.path_params["name"])), request, default_limit=10)
