"""Decides what the model of a chat is: a folder, one of the buyer's jobs, a served model, or a model on the hub."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import trio

from .....client.limits import ID_SHOWN
from .....client.requester.session import JobSession
from .....common.screen import print_notes
from .....prepare.finetuning.settings import CONFIG
from .....protocol.errors import LocalError
from .....protocol.messages.hosting import HubModel
from .....protocol.network_policy import NetworkPolicy
from .....scheduler.buyer.auction.sellers import Sellers
from ...models.home_registry import PRIVATE_PREFIX, home_identities, registered_model
from ...models.on_demand import on_demand_rules
from ...router.providers import FIND_TIMEOUT_S, POLL_INTERVAL_S, HostedModel, ModelProviders
from ..asking import FIND_REGISTERED_TIMEOUT_S, find_model, model_named, restrict_to
from .adapter_folder import read_adapter
from .job_adapter import AdapterName, find_adapter_job, job_adapter, job_of_folder, with_origin


def is_path(text: str) -> bool:
    """Return whether `text` can only be a path, because no model's name begins like it."""
    return text.startswith((".", "~")) or os.path.isabs(text)


def read_folder(text: str) -> HostedModel:
    """Read FOLDER, FOLDER:checkpoint-STEP or FOLDER:base. Raises LocalError."""
    name = AdapterName.parse(text)
    return name.select(read_adapter(_folder_of(name), text))


def hub_model(text: str, policy: NetworkPolicy) -> HostedModel | None:
    """Return the hub model that OWNER/NAME or hf.co/OWNER/NAME:TAG stands for, or None. Raises LocalError."""
    source = on_demand_rules(policy).hub_model(text)
    return None if source is None else HostedModel(text, source)


async def resolve_model(
    session: JobSession, model: str | HostedModel, sellers: Sellers
) -> ModelProviders | HostedModel:
    """Return the model for a name, or for the result of `read_folder`. Raises LocalError if there is none.

    The buyer's own models come first, so that no member gets their prompts by serving a model of the same name.
    """
    service = session.service
    with trio.move_on_after(FIND_TIMEOUT_S):
        await service.presence.exchange.survey()
        while not service.presence.alive():
            await trio.sleep(POLL_INTERVAL_S)
            await service.presence.exchange.survey()
    if isinstance(model, HostedModel):
        return _with_job(session, model)
    own_model = await find_own_model(session, model)
    if isinstance(own_model, HostedModel):
        return own_model
    name = AdapterName.parse(model)
    is_registered = registered_model(session.folder.parent, model) is not None
    if not is_registered and model_named(model, restrict_to(service.presence.alive(), sellers.only)) is None:
        if await trio.to_thread.run_sync(os.path.exists, name.source):
            return read_folder(model)  # It says why the path is no adapter.
        if (on_hub := hub_model(model, service.party.policy)) is not None:
            return on_hub
    timeout_s = FIND_REGISTERED_TIMEOUT_S if is_registered else FIND_TIMEOUT_S
    providers = await find_model(service, own_model or model, only=sellers.only, within_s=timeout_s, takes_runs=True)
    return replace(providers, name=model)


async def find_own_model(session: JobSession, text: str) -> HostedModel | str | None:
    """Return the buyer's own folder or run of this name, or None. Raises LocalError if it cannot be served.

    If the buyer has also added a public model under that name, the result is that model's id.
    """
    home = session.folder.parent
    name = AdapterName.parse(text)
    is_folder = is_path(text) or _is_adapter(name)
    try:
        job_log = None if is_folder else find_adapter_job(session.job_index, name)
    except LocalError:  # Several runs have the name, or it is that of a run's base.
        if (model_id := published_id(home, text)) is None:
            raise
        return model_id
    if not is_folder and job_log is None:
        return private_model(home, text)
    if (model_id := published_id(home, text)) is not None:
        return model_id
    if job_log is None:
        return _with_job(session, await trio.to_thread.run_sync(read_folder, text))
    if not job_log.ended:
        print_notes([f"waiting for the adapter of job {job_log.name[:ID_SHOWN]}; Ctrl-C leaves the job running"])
    return await job_adapter(session, job_log, name)


def published_id(home: Path, name: str) -> str | None:
    """Return the id of the model that a home offers to everybody under this name, or None."""
    model = registered_model(home, name)
    return None if model is None or model.record.is_private else model.id.hex()


def private_model(home: Path, name: str) -> HostedModel | None:
    """Return the private model of this name or id in a home's registry, or None."""
    model = registered_model(home, name)
    if model is None or not model.record.is_private:
        return None
    return HostedModel(name, HubModel(repository=PRIVATE_PREFIX + model.id.hex()), only=home_identities(home))


def _is_adapter(name: AdapterName) -> bool:
    folders = _folder_of(name), Path(name.source)  # A missing checkpoint of an adapter is an error.
    return any(os.path.isfile(folder / CONFIG) for folder in folders)


def _with_job(session: JobSession, adapter: HostedModel) -> HostedModel:
    return with_origin(adapter, job_of_folder(session.job_index, _folder_of(AdapterName.parse(adapter.name))))


def _folder_of(name: AdapterName) -> Path:
    folder = Path(os.path.expanduser(name.source))
    return folder if name.step is None else folder / f"checkpoint-{name.step}"
