"""The endpoints under `/v1/studio/setup`. Only an owner key reaches them."""

from __future__ import annotations

import os
from functools import partial
from typing import Literal

import trio
from msgspec import Struct
from starlette.requests import Request

from ....client.config import load_config
from ....client.network.invite import INVITE_MAX_BYTES, check_name
from ....common.desktop_entry import entry_path
from ....common.platforms import is_linux, needs_linux
from ....ledger.client.routes import token_of
from ....node.network.overview import is_founder
from ....protocol.errors import LocalError
from ...refusals import Refused
from ...routes.body import Body
from ...routes.declaration import OwnerOnly, route
from .home_setup import HomeSetup
from .menu import set_menu_entry
from .pasted_invite import read_pasted_invite

Stage = Literal["unavailable", "new", "trial", "member", "founder", "removed"]


class SetupState(Struct, kw_only=True):
    """The stage is "unavailable" in `cyxnode gateway` and `cyxnode studio --local`, whose network is fixed."""

    stage: Stage
    activity: str = ""
    failure: str = ""
    is_linux: bool = False
    is_sharing: bool = False
    node_waits: str = ""  # why the shared node waits for its chain
    is_in_menu: bool = False
    has_test_money: bool = False


class InviteSummary(Struct, kw_only=True):
    name: str
    fingerprint: str


class JoinFields(Struct, kw_only=True):
    invite: str
    display_name: str = ""
    share: bool = False


class NewGroupFields(Struct, kw_only=True):
    """`host` is the address at which members reach this machine. It is detected if it is empty.

    `display_name` is the founder's name in the member list.
    """

    name: str
    display_name: str = ""
    host: str = ""


class SwitchFields(Struct, kw_only=True):
    enabled: bool


_OWNER = OwnerOnly("may not set this home up", "use the link or the key that `cyxnode studio` prints")
_JOIN = Body(JoinFields, max_bytes=INVITE_MAX_BYTES)
_GROUP = Body(NewGroupFields, max_bytes=4_096)
_SWITCH = Body(SwitchFields, max_bytes=4_096)


@route("GET", "/v1/studio/setup", access=_OWNER, private=True)
async def show_setup(setup: HomeSetup | None) -> SetupState:
    """Report how far the home is set up, and the change in progress."""
    if setup is None:
        return SetupState(stage="unavailable")
    rpc = load_config(setup.home).network.get("rpc")
    return SetupState(
        stage=_stage(setup),
        activity=setup.activity,
        failure=setup.failure,
        is_linux=is_linux(),
        is_sharing=is_linux() and setup.is_sharing,
        node_waits=setup.node_waits if is_linux() else "",
        is_in_menu=await trio.to_thread.run_sync(os.path.exists, entry_path()),
        has_test_money=bool(rpc and token_of(rpc)),  # Only a private chain has a token.
    )


@route("POST", "/v1/studio/setup/invite", _JOIN, access=_OWNER, private=True)
async def inspect_invite(request: Request) -> InviteSummary:
    """Check the signature of a pasted invite, without contacting its network."""
    invite, _ = read_pasted_invite((await _JOIN.read(request)).invite)
    return InviteSummary(name=invite.name, fingerprint=invite.fingerprint)


@route("POST", "/v1/studio/setup/join", _JOIN, status=204, access=_OWNER, private=True)
async def join_group(setup: HomeSetup | None, request: Request) -> None:
    """Begin to join the network of a pasted invite."""
    fields = await _JOIN.read(request)
    _, content = read_pasted_invite(fields.invite)
    _check_printable(fields.display_name, "display_name")
    setup = _require(setup, "new", "removed", on_linux=fields.share)
    setup.begin("Joining the group", partial(setup.join, content, fields.display_name, share=fields.share))


@route("POST", "/v1/studio/setup/group", _GROUP, status=204, access=_OWNER, private=True)
async def create_group(setup: HomeSetup | None, request: Request) -> None:
    """Begin to create a group on a private chain, which runs whenever the studio does."""
    fields = await _GROUP.read(request)
    check_name(fields.name)
    _check_printable(fields.host, "host")
    options = [f"--name={fields.name}", *([f"--host={fields.host}"] if fields.host else [])]
    _check_printable(fields.display_name, "display_name")
    options += [f"--display-name={fields.display_name}"] if fields.display_name else []
    setup = _require(setup, "new", "removed")
    setup.begin("Starting the group", partial(setup.create_group, *options))


@route("POST", "/v1/studio/setup/trial", _SWITCH, status=204, access=_OWNER, private=True)
async def switch_trial(setup: HomeSetup | None, request: Request) -> None:
    """Begin to start or stop a network that consists of this machine."""
    if (await _SWITCH.read(request)).enabled:
        setup = _require(setup, "new", "removed")
        setup.begin("Starting a network on this machine", partial(setup.start, "trial"))
    else:
        setup = _require(setup, "trial")
        setup.begin("Ending the trial", setup.end_trial)


@route("POST", "/v1/studio/setup/share", _SWITCH, status=204, access=_OWNER, private=True)
async def switch_sharing(setup: HomeSetup | None, request: Request) -> None:
    """Begin to start or stop the home's node."""
    if (await _SWITCH.read(request)).enabled:
        setup = _require(setup, "member", "founder")
        setup.begin("Checking this machine and starting its node", partial(setup.start, "node"))
    else:
        setup = _require(setup, "member", "founder", "removed")
        setup.begin("Saving the node's work and stopping it", setup.stop_sharing)


@route("POST", "/v1/studio/setup/menu", _SWITCH, status=204, access=_OWNER, private=True)
async def switch_menu_entry(setup: HomeSetup | None, request: Request) -> None:
    """Add the studio to the desktop's menu, or remove it."""
    fields = await _SWITCH.read(request)
    set_menu_entry(_require(setup).folder, enabled=fields.enabled)


@route("POST", "/v1/studio/setup/quit", status=204, access=_OWNER, private=True)
async def quit_studio(setup: HomeSetup | None) -> None:
    """Begin to stop the studio and the processes that it has started."""
    _require(setup, on_linux=False).quit()


def _stage(setup: HomeSetup) -> Stage:
    if "trial" in setup.roles:
        return "trial"
    if setup.is_removed:
        return "removed"
    if not setup.has_network:
        return "new"
    return "founder" if is_founder(setup.home) else "member"


def _require(setup: HomeSetup | None, *stages: Stage, on_linux: bool = True) -> HomeSetup:
    """Return the setup if it is at one of `stages`, or if none is given. Raises LocalError otherwise."""
    if setup is None:
        raise Refused(409, "this server's network is fixed", field="setup", fix="run `cyxnode studio` without --local")
    if on_linux and not is_linux():
        raise needs_linux("this choice")
    if stages and (stage := _stage(setup)) not in stages:
        raise Refused(409, f"this choice is not offered at the stage {stage!r}", field="setup", fix="reload the page")
    return setup


def _check_printable(text: str, field: str) -> None:
    if not text.isprintable():
        raise LocalError("has control characters", field=field, fix="type it again")
