"""The routes that search Hugging Face, store or remove its token and push adapters. Only an owner key reaches them."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import trio
from msgspec import Struct
from starlette.requests import Request

from ...client.training.hub_push import push_adapter
from ...prepare.hub_account import FoundModel, remove_token, save_token, search_models
from ..routes.body import Body
from ..routes.declaration import OwnerOnly, route
from ..runs.training import Training
from .runs.outputs import find_output
from .runs.routes import RunsScreen


class ModelQuery(Struct, kw_only=True):
    search: str = ""


class FoundModels(Struct, kw_only=True):
    data: list[FoundModel]


class HubTokenFields(Struct, kw_only=True):
    token: str


class HubAccount(Struct, kw_only=True):
    user: str


class DeletedToken(Struct, kw_only=True):
    deleted: bool


class PushFields(Struct, kw_only=True):
    repository: str
    public: bool = False


class PushedAdapter(Struct, kw_only=True):
    url: str


T = TypeVar("T")
_PUSH = Body(PushFields, max_bytes=4_096)
_OWNER = OwnerOnly("may not use the owner's Hugging Face account", "use the key that `cyxnode studio` prints")
_TOKEN = Body(HubTokenFields, max_bytes=4_096)


@route("GET", "/v1/studio/hub/models", access=_OWNER, private=True)
async def search_hub(query: ModelQuery) -> FoundModels:
    """Search Hugging Face for language models, and estimate the memory that fine-tuning each needs."""
    return FoundModels(data=await _ask_hub(search_models, query.search))


@route("PUT", "/v1/studio/hub/token", _TOKEN, access=_OWNER, private=True)
async def set_hub_token(request: Request) -> HubAccount:
    """Log this machine's user in to Hugging Face. No route returns the token."""
    token = (await _TOKEN.read(request)).token.strip()
    return HubAccount(user=await _ask_hub(save_token, token))


@route("DELETE", "/v1/studio/hub/token", access=_OWNER, private=True)
async def remove_hub_token() -> DeletedToken:
    """Log this machine's user out of Hugging Face. The token itself stays valid until it is revoked there."""
    return DeletedToken(deleted=await _ask_hub(remove_token))


@route("POST", "/v1/studio/runs/{name}/push", _PUSH, access=_OWNER, private=True)
async def push_run(screen: RunsScreen, request: Request, training: Training) -> PushedAdapter:
    """Upload a training's adapter to Hugging Face, with a model card and the receipts of its jobs."""
    fields = await _PUSH.read(request)
    adapter = find_output(training, None, is_adapter=True)
    job_files = map(screen.session.job_index.results, training.job_logs)
    receipts = [Path(files["receipt"]) for files in job_files if "receipt" in files]

    def push() -> str:
        return push_adapter(adapter.adapter_files(), receipts, fields.repository, public=fields.public)

    return PushedAdapter(url=await _ask_hub(push))


async def _ask_hub(call: Callable[..., T], *arguments: object) -> T:
    """Run a call in a thread that is abandoned on cancellation, so that a slow hub does not delay a shutdown."""
    return await trio.to_thread.run_sync(call, *arguments, abandon_on_cancel=True)  # type: ignore[call-arg]
