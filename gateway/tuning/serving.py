"""`/v1/fine_tuning/jobs` and below, as OpenAI's clients use it."""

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
from ..dialects.reply import written
from ..files.files import Files
from ..files.record_store import paged
from ..terms import terms_given, with_terms
from .adapters import PREFIX
from .tuner import Tuner, checked
from .tuning import Hyperparameters, Interval, Method, Tuning

NEUTRAL: dict[str, tuple[Any, ...]] = {"integrations": ([],)}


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


TUNING = Body(with_terms(TuningFields), NEUTRAL)


async def create_tuning(tuner: Tuner, request: Request) -> Response:
    """Create a fine-tuning job."""
    key: Key = request.scope["key"]
    asked = await TUNING.read(request)
    files = Files(tuner.keys.folder_of(key))
    for field, name in (("training_file", asked.training_file), ("validation_file", asked.validation_file)):
        if name is not None and files.records.get(name).purpose != "fine-tune":
            raise LocalError("was uploaded for another purpose", field=field, fix="upload it with purpose=fine-tune")
    starting_file = tuner.adapter_file(key, asked.model) if asked.model.startswith(PREFIX) else None
    is_path = asked.model.startswith((".", "/", "~")) or asked.model.endswith(".gguf") or _is_here(asked.model)
    if is_path and not key.sees_all:
        raise LocalError("is a local path", field="model", fix="give a Hugging Face model, as owner/name")
    (method, chosen) = _method(asked)
    terms = terms_given(asked)
    for field, value in (("eval_steps", asked.eval_steps), ("best", asked.best), ("patience", terms.get("patience"))):
        if value and asked.validation_file is None:
            raise LocalError("needs a validation set", field=field, fix="give validation_file")
    job = Tuning(
        id=f"ftjob-{secrets.token_hex(12)}",
        model=asked.model,
        training_file=asked.training_file,
        validation_file=asked.validation_file,
        created_at=int(time.time()),
        hyperparameters=checked(chosen),
        method=method,
        seed=secrets.randbelow(2**31) if asked.seed is None else abs(asked.seed) % 2**31,
        budget=str(terms.get("budget", 0)),
        max_cost=str(terms["max_cost"]) if "max_cost" in terms else None,
        terms=terms,
        eval_steps=asked.eval_steps,
        save_steps=asked.save_steps,
        best=asked.best,
        starting_file=starting_file,
        metadata=asked.metadata,
        suffix=asked.suffix,
        precision=None if asked.precision is None else parse_precision(asked.precision),
    )
    tuner.jobs(key).add(job)
    tuner.begin(key, job)
    return written(job)


def _method(asked: TuningFields) -> tuple[Method, Hyperparameters]:
    """With the settings that all methods have. Raises LocalError."""
    method = asked.method
    other = "supervised" if method.type == "dpo" else "dpo"
    if getattr(method, other) is not None:
        raise LocalError(f"is given, and the type is {method.type}", field=f"method.{other}", fix="leave it out")
    try:
        FinetuneSettings(beta=method.beta)
    except LocalError as error:
        raise LocalError(error.message, field="method.dpo.hyperparameters.beta", fix=error.fix) from None
    own = method.dpo or method.supervised
    given = asked.hyperparameters or (own.hyperparameters if own else Hyperparameters())
    return method, Hyperparameters(**{name: getattr(given, name) for name in Hyperparameters.__struct_fields__})


def _is_here(model: str) -> bool:
    """Whether a folder would be taken for the model of a hub."""
    try:
        return Path(model).exists()
    except (OSError, ValueError):  # too long for a path, or with a zero in it
        return False


async def list_tunings(tuner: Tuner, request: Request) -> Response:
    """List fine-tuning jobs, newest first."""
    wanted = {(name[9:-1], value) for name, value in request.query_params.items() if name.startswith("metadata[")}
    jobs = tuner.jobs(request.scope["key"]).all()
    return paged([job for job in jobs if wanted <= (job.metadata or {}).items()], request)


async def show_tuning(tuner: Tuner, request: Request) -> Response:
    """Get the status of a fine-tuning job."""
    return written(tuner.jobs(request.scope["key"]).get(request.path_params["name"]))


async def cancel_tuning(tuner: Tuner, request: Request) -> Response:
    """Cancel a fine-tuning job. Completed work is paid."""
    key: Key = request.scope["key"]
    return written(await tuner.cancel(key, tuner.jobs(key).get(request.path_params["name"])))


async def list_events(tuner: Tuner, request: Request) -> Response:
    """List the events of a fine-tuning job, newest first."""
    key: Key = request.scope["key"]
    return paged(tuner.events(key, tuner.jobs(key).get(request.path_params["name"])), request)


async def list_checkpoints(tuner: Tuner, request: Request) -> Response:
    """List the checkpoints of a fine-tuning job that are paid so far, the last step first."""
    key: Key = request.scope["key"]
    return paged(tuner.checkpoints(key, tuner.jobs(key).get(request.path_params["name"])), request, shown=10)
