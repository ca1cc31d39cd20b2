"""Decides what the model of a chat is: a folder, a served model, one of the buyer's jobs, or a model on the hub."""

from __future__ import annotations

import os
import re
from pathlib import Path

import trio

from .....client.limits import ID_SHOWN
from .....client.requester.session import JobSession
from .....common.screen import print_notes
from .....common.text import plain
from .....prepare.finetuning.settings import CONFIG
from .....protocol.errors import LocalError
from .....protocol.hub import REPOSITORY_PATTERN
from .....protocol.messages.hosting import HubModel
from .....scheduler.buyer.auction.sellers import Sellers
from ...gguf.published import parse_published
from ...models.home_registry import is_model_registered
from ..asking import (
    FIND_REGISTERED_TIMEOUT_S,
    FIND_TIMEOUT_S,
    POLL_INTERVAL_S,
    HostedModel,
    ModelProviders,
    find_model,
    model_named,
    restrict_to,
)
from .adapter_folder import read_adapter
from .job_adapter import AdapterName, find_job, job_adapter, job_of_folder, with_origin


def is_path(text: str) -> bool:
    """Return whether `text` can only be a path, because no model's name begins like it."""
    return text.startswith((".", "~")) or os.path.isabs(text)


def read_folder(text: str) -> HostedModel:
    """Read FOLDER, FOLDER:checkpoint-STEP or FOLDER:base. Raises LocalError."""
    name = AdapterName.parse(text)
    return name.select(read_adapter(_folder_of(name), text))


def hub_model(text: str, *, has_members: bool) -> HostedModel | None:
    """Return the hub model that OWNER/NAME or hf.co/OWNER/NAME:TAG stands for, or None. Raises LocalError."""
    if (published := parse_published(text)) is None:
        is_repository = has_members and "/" in text and re.match(REPOSITORY_PATTERN, text)
        return HostedModel(text, HubModel(repository=text)) if is_repository else None
    if not has_members:
        problem = f"no node serves {text}, and nodes download a published GGUF only on a network with a member list"
        raise LocalError(problem, field="model", fix=f"have a provider run: cyxnode models add NAME --from {text}")
    repository, tag = published
    return HostedModel(text, HubModel(repository=repository, gguf=tag.upper()))


async def resolve_model(
    session: JobSession, model: str | HostedModel, sellers: Sellers
) -> ModelProviders | HostedModel:
    """Return the model for a name, or for the result of `read_folder`. Raises LocalError if there is none.

    A served model comes before a folder or a run of the same name. A path or a whole job id is never a served model.
    """
    service = session.service
    with trio.move_on_after(FIND_TIMEOUT_S):
        await service.presence.exchange.survey()
        while not service.presence.alive():
            await trio.sleep(POLL_INTERVAL_S)
            await service.presence.exchange.survey()
    if isinstance(model, HostedModel):
        return _with_job(session, model)
    name = AdapterName.parse(model)
    is_registered = is_model_registered(session.folder.parent, model)
    is_served = is_registered or model_named(model, restrict_to(service.presence.alive(), sellers.only)) is not None
    if not is_served or session.job_index.is_id(name.source):
        if (hosted_model := await _unserved_model(session, name)) is not None:
            return hosted_model
    elif not is_registered and _is_adapter(name):
        print_notes([plain(f"{model} is a model that a node serves; for the folder, write ./{model}")])
    timeout_s = FIND_REGISTERED_TIMEOUT_S if is_registered else FIND_TIMEOUT_S
    return await find_model(service, model, only=sellers.only, within_s=timeout_s, takes_runs=True)


async def _unserved_model(session: JobSession, name: AdapterName) -> HostedModel | None:
    if not _is_adapter(name) and (job_log := find_job(session.job_index, name.source)) is not None:
        if not job_log.ended:
            print_notes([f"waiting for the adapter of job {job_log.name[:ID_SHOWN]}; Ctrl-C leaves the job running"])
        return await job_adapter(session, job_log, name)
    if await trio.to_thread.run_sync(os.path.exists, name.source):
        return _with_job(session, await trio.to_thread.run_sync(read_folder, name.text))
    return hub_model(name.text, has_members=session.service.party.policy.downloads_on_request)


def _is_adapter(name: AdapterName) -> bool:
    return os.path.isfile(_folder_of(name) / CONFIG)


def _with_job(session: JobSession, adapter: HostedModel) -> HostedModel:
    return with_origin(adapter, job_of_folder(session.job_index, _folder_of(AdapterName.parse(adapter.name))))


def _folder_of(name: AdapterName) -> Path:
    folder = Path(os.path.expanduser(name.source))
    return folder if name.step is None else folder / f"checkpoint-{name.step}"
