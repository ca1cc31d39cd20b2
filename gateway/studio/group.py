"""The routes that manage the home's group and its own nodes. Only an owner key reaches them."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec
import trio
from msgspec import UNSET, Struct, UnsetType
from starlette.requests import Request

from ...common.platforms import is_linux, needs_linux
from ...node.checks.background import BackgroundChecks, CheckRun
from ...node.network.managing import ChangeResult, remove_member, revoke_invite, valid_invite
from ...node.network.overview import GroupOverview, NodeControls, group_overview, is_founder, node_controls, node_names
from ...node.owner.chosen_hours import choose_hours
from ...node.owner.hours import parse_hours
from ...node.owner.pausing import pause_node, resume_node
from ...protocol.errors import LocalError
from ...protocol.problems import fixes_by_text
from ..refusals import Refused
from ..routes.body import Body, read_object
from ..routes.declaration import OwnerOnly, route

CHECKS_FILE = "checks.json"  # in the folder of the gateway's identity
DEFAULT_NODE = "node"
BODY_MAX_BYTES = 4_096


class PauseFields(msgspec.Struct, kw_only=True):
    """`after_job` lets the node first finish the jobs that have begun."""

    after_job: bool = False


class HoursFields(msgspec.Struct, kw_only=True):
    """`hours` is a range of the node's local time, such as 22-7, or null for all day. It must be given."""

    hours: str | None = None


class CheckFields(msgspec.Struct, kw_only=True):
    """`node` names the identity to check. The default is the home's first node."""

    node: str | None = None


class GroupInvite(Struct, kw_only=True):
    """The invite file, and the commands that join the network with it."""

    file_name: str
    text: str
    fingerprint: str
    issued_at_s: int
    warnings: Sequence[str]
    fixes: dict[str, str] | UnsetType = UNSET  # by the text of each warning that names one
    sell_command: str
    buy_command: str


class MembershipChange(Struct, kw_only=True):
    """The names of the remaining members, and whether the network is running."""

    removed: str | None
    homes: list[str]
    running: bool
    warnings: list[str]
    fixes: dict[str, str] | UnsetType = UNSET  # by the text of each warning that names one


_OWNER = OwnerOnly(
    "is not this home's own key", "use the link or the key that `cyxnode studio` or `cyxnode gateway` prints"
)
PAUSE = Body(PauseFields, max_bytes=BODY_MAX_BYTES)
HOURS = Body(HoursFields, max_bytes=BODY_MAX_BYTES)
CHECK = Body(CheckFields, max_bytes=BODY_MAX_BYTES)


class GroupContext:
    """The state that the group's routes share. `folder` is that of the gateway's identity."""

    def __init__(self, folder: Path, nursery: trio.Nursery) -> None:
        self.home = folder.absolute().parent
        self.checks = BackgroundChecks(self.home, folder / CHECKS_FILE, nursery)
        self.change_lock = trio.Lock()  # All changes dial the network with the same key, so they must not overlap.

    def require_founder(self) -> None:
        if not is_founder(self.home):
            fix = "ask the network's founder, or create a network with `cyxnode network create`"
            raise Refused(409, "only the home that created the network invites and removes", field="home", fix=fix)

    def node_folder(self, name: str) -> Path:
        """Return the folder of one of the home's nodes. Raises LocalError for any other name."""
        if not is_linux():
            raise needs_linux("a node")
        names = node_names(self.home)
        if name not in names:
            fix = f"name one of {', '.join(names)}" if names else "start one with `cyxnode up`"
            raise Refused(404, f"this home has no node named {name[:64]!r}", field="node", fix=fix)
        return self.home / name


@route("GET", "/v1/group", access=_OWNER)
async def show_group(group: GroupContext) -> GroupOverview:
    """Return the member list, what this home may do, and the pause and hours of its nodes."""
    return await trio.to_thread.run_sync(group_overview, group.home)


@route("GET", "/v1/group/invite", headers={"cache-control": "no-store"}, access=_OWNER)
async def show_invite(group: GroupContext) -> GroupInvite:
    """Return the invite file, with which anybody can join the network."""
    group.require_founder()
    file = await trio.to_thread.run_sync(valid_invite, group.home)
    return GroupInvite(
        file_name=file.name,
        text=file.text,
        fingerprint=file.invite.fingerprint,
        issued_at_s=file.invite.issued_at_s,
        warnings=[warning.text for warning in file.warnings],
        fixes=fixes_by_text(file.warnings) or UNSET,
        sell_command=f"cyxnode up {shlex.quote(file.name)}",
        buy_command=f"cyxnode network join {shlex.quote(file.name)}",
    )


@route("POST", "/v1/group/invite/replace", access=_OWNER)
async def replace_invite(group: GroupContext) -> MembershipChange:
    """Revoke the invite and write a new one. Enrolled homes stay members."""
    group.require_founder()
    async with group.change_lock:
        return _change_response(await revoke_invite(group.home), None)


@route("DELETE", "/v1/group/members/{name}", access=_OWNER)
async def remove_home(group: GroupContext, request: Request) -> MembershipChange:
    """Remove the member with this key or name, and replace the invite."""
    group.require_founder()
    async with group.change_lock:
        member, result = await remove_member(group.home, request.path_params["name"])
    return _change_response(result, member.name)


def _change_response(result: ChangeResult, removed_name: str | None) -> MembershipChange:
    names = [home.name for home in result.members.homes]
    warnings = [result.warning] if result.warning else []
    return MembershipChange(
        removed=removed_name,
        homes=names,
        running=result.is_running,
        warnings=[warning.text for warning in warnings],
        fixes=fixes_by_text(warnings) or UNSET,
    )


@route("POST", "/v1/group/nodes/{name}/pause", PAUSE, access=_OWNER)
async def pause(group: GroupContext, request: Request) -> NodeControls:
    """Stop a node's work until it is resumed, also across restarts."""
    fields = await PAUSE.read(request)
    return await _control(group, request, lambda folder: pause_node(folder, after_job=fields.after_job))


@route("POST", "/v1/group/nodes/{name}/resume", access=_OWNER)
async def resume(group: GroupContext, request: Request) -> NodeControls:
    """End a node's pause. Its other rules, such as its hours, still apply."""
    return await _control(group, request, resume_node)


@route("PUT", "/v1/group/nodes/{name}/hours", HOURS, access=_OWNER)
async def set_hours(group: GroupContext, request: Request) -> NodeControls:
    """Set the hours in which a node works. A running node follows without a restart."""
    fields = await read_object(request, HOURS.max_bytes)
    text = HOURS.parse(fields).hours
    if "hours" not in fields:
        raise LocalError("is missing", field="hours", fix='give a range such as "22-7", or null for all day')
    hours = None if text is None else parse_hours(text)
    return await _control(group, request, lambda folder: choose_hours(folder, hours))


async def _control(group: GroupContext, request: Request, change: Callable[[Path], object]) -> NodeControls:
    """Apply a change to the folder of the request's node, and respond with the node's new state."""
    folder = group.node_folder(request.path_params["name"])
    await trio.to_thread.run_sync(change, folder)
    return await trio.to_thread.run_sync(node_controls, folder)


@route("POST", "/v1/group/checks", CHECK, access=_OWNER)
async def start_checks(group: GroupContext, request: Request) -> CheckRun:
    """Start the checks of `cyxnode doctor`, unless they are running."""
    name = (await CHECK.read(request)).node
    if not is_linux():
        raise needs_linux("`cyxnode doctor`")
    if name is None:
        return group.checks.start(next(iter(node_names(group.home)), DEFAULT_NODE))
    run = group.checks.start(group.node_folder(name).name)
    if run.node != name:
        raise Refused(409, f"{run.node} is being checked", field="node", fix="wait until those checks have ended")
    return run


@route("GET", "/v1/group/checks", access=_OWNER)
async def show_checks(group: GroupContext) -> CheckRun:
    """Return the state and the findings of the latest checks."""
    return group.checks.latest
