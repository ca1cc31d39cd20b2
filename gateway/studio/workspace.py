"""The routes that all screens share: what the key allows, its drafts, and its download links."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
import trio
from starlette.requests import Request
from starlette.responses import Response

from ...protocol.errors import LocalError
from ..auth.gate import ANONYMOUS_KEY, presented_key
from ..auth.keys import Keys, digest_of
from ..auth.owner import is_owner
from ..auth.tickets import TICKETS_PATH, Tickets
from ..dialects.fields import Body
from ..dialects.reply import json_response
from ..limits import DRAFT_MAX_BYTES
from .drafts import Draft, Drafts

ACCESS_PATH = "/v1/studio/access"
_DOWNLOAD_TARGET = re.compile(r"/v1/[!-~]{1,1024}")


class DownloadFields(msgspec.Struct, frozen=True):
    path: str


DRAFT = Body(Draft, max_bytes=DRAFT_MAX_BYTES)
DOWNLOAD = Body(DownloadFields)


@dataclass(frozen=True, slots=True)
class Workspaces:
    """The drafts and download links of all keys. Owner keys share their drafts, as they share their files."""

    keys: Keys
    no_key: bool
    tickets: Tickets = field(default_factory=Tickets)
    draft_limiter: trio.CapacityLimiter = field(default_factory=lambda: trio.CapacityLimiter(1))

    def drafts_of(self, request: Request) -> Drafts:
        return Drafts(self.keys.folder_of(request.scope["key"]) / "drafts")


async def show_access(workspaces: Workspaces, request: Request) -> Response:
    """Report what the request's API key allows: "owner", "key", "open" if none is required, or "none"."""
    key = presented_key(request.scope)
    level = "owner" if is_owner(request.scope) else "key"
    if workspaces.no_key and level != "owner":
        key = ANONYMOUS_KEY
        level = "open"
    if key is None:
        return json_response({"level": "none", "key_name": "", "workspace": ""})
    workspace = digest_of(str(workspaces.keys.folder_of(key).absolute()))[:16]
    return json_response({"level": level, "key_name": key.name, "workspace": workspace})


async def show_draft(workspaces: Workspaces, request: Request) -> Response:
    """Return a draft of the studio. One that was never saved has the time 0."""
    return json_response(await trio.to_thread.run_sync(workspaces.drafts_of(request).read, request.path_params["name"]))


async def save_draft(workspaces: Workspaces, request: Request) -> Response:
    """Save a draft unless a later edit is stored, and return the time of the edit that is kept."""
    draft = await DRAFT.read(request)
    drafts = workspaces.drafts_of(request)
    with trio.CancelScope(shield=True):  # A closing tab does not wait for the response.
        edited_at_ms = await trio.to_thread.run_sync(
            drafts.write, request.path_params["name"], draft, limiter=workspaces.draft_limiter
        )
    return json_response({"edited_at_ms": edited_at_ms})


async def reset_draft(workspaces: Workspaces, request: Request) -> Response:
    """Delete a draft, so that it reads as never saved."""
    drafts = workspaces.drafts_of(request)
    await trio.to_thread.run_sync(drafts.remove, request.path_params["name"], limiter=workspaces.draft_limiter)
    return json_response({"deleted": True})


async def create_download(workspaces: Workspaces, request: Request) -> Response:
    """Return a link with which a browser can GET `path` once, without the API key."""
    path = (await DOWNLOAD.read(request)).path
    if not _DOWNLOAD_TARGET.fullmatch(path):
        raise LocalError("is not a path of this API", field="path", fix="give one such as /v1/files/ID/content")
    return json_response({"url": workspaces.tickets.issue(request.scope["key"], path)})


WorkspaceEndpoint = Callable[[Workspaces, Request], Awaitable[Response]]
WORKSPACE_ROUTES: dict[tuple[str, str], WorkspaceEndpoint] = {
    ("GET", ACCESS_PATH): show_access,
    ("GET", "/v1/studio/drafts/{name}"): show_draft,
    ("PUT", "/v1/studio/drafts/{name}"): save_draft,
    ("DELETE", "/v1/studio/drafts/{name}"): reset_draft,
    ("POST", TICKETS_PATH): create_download,
}
WORKSPACE_BODIES: dict[Callable[..., Any], Body[Any]] = {save_draft: DRAFT, create_download: DOWNLOAD}
