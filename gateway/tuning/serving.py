"""`/v1/fine_tuning/jobs` and below, as OpenAI's clients use it."""

from __future__ import annotations

import secrets
import time
from pathlib import Path
from typing import Any, Literal

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ...protocol.errors import LocalError
from ...protocol.precision import parse_precision
from ...protocol.units import parse_cyx, parse_max_cost
from ..dialects.fields import Body
from ..dialects.reply import written
from ..door.keys import Key
from ..files.cabinet import paged
from ..files.files import Files
from .tuner import Tuner, checked
from .tuning import Hyperparameters, Tuning

NEUTRAL: dict[str, tuple[Any, ...]] = {"integrations": ([],)}


class Supervised(msgspec.Struct, frozen=True):
    """Supervised fine-tuning, the only supported method."""

    hyperparameters: Hyperparameters = Hyperparameters()


class Method(msgspec.Struct, frozen=True):
    """The fine-tuning method."""

    type: Literal["supervised"] = "supervised"
    supervised: Supervised = Supervised()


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
    budget: str | float = 0
    max_cost: str | float | None = None
    precision: str | None = None


TUNING = Body(TuningFields, NEUTRAL)


async def create_tuning(tuner: Tuner, request: Request) -> Response:
    """Create a fine-tuning job."""
    key: Key = request.scope["key"]
    asked = await TUNING.read(request)
    files = Files(tuner.keys.folder_of(key))
    for field, name in (("training_file", asked.training_file), ("validation_file", asked.validation_file)):
        if name is not None and files.records.get(name).purpose != "fine-tune":
            raise LocalError("was uploaded for another purpose", field=field, fix="upload it with purpose=fine-tune")
    is_path = asked.model.startswith((".", "/", "~")) or asked.model.endswith(".gguf") or _is_here(asked.model)
    if is_path and not key.sees_all:
        raise LocalError("is a local path", field="model", fix="give a Hugging Face model, as owner/name")
    parse_cyx(str(asked.budget), field="budget")
    parse_max_cost(asked.max_cost)
    job = Tuning(
        id=f"ftjob-{secrets.token_hex(12)}",
        model=asked.model,
        training_file=asked.training_file,
        validation_file=asked.validation_file,
        created_at=int(time.time()),
        hyperparameters=checked(asked.hyperparameters or asked.method.supervised.hyperparameters),
        seed=secrets.randbelow(2**31) if asked.seed is None else abs(asked.seed) % 2**31,
        budget=str(asked.budget),
        max_cost=None if asked.max_cost is None else str(asked.max_cost),
        metadata=asked.metadata,
        suffix=asked.suffix,
        precision=None if asked.precision is None else parse_precision(asked.precision),
    )
    tuner.jobs(key).add(job)
    tuner.begin(key, job)
    return written(job)


def _is_here(model: str) -> bool:
    """Whether a folder would be taken for the model of a hub."""
    try:
        return Path(model).exists()
    except (OSError, ValueError):  # too long for a path, or with a zero in it
        return False


async def list_tunings(tuner: Tuner, request: Request) -> Response:
    """List fine-tuning jobs, newest first."""
    return paged(tuner.jobs(request.scope["key"]).all(), request)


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


async def list_checkpoints(_: Tuner, request: Request) -> Response:
    """List checkpoints. The list is always empty, because intermediate checkpoints are not kept as models."""
    return paged([], request)
