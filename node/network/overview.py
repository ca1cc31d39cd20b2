"""Describes a home's network, its role there, and its own nodes. It reads only the home's files."""

from __future__ import annotations

import os
import time
from pathlib import Path

from msgspec import Struct

from ...client.config import SAVED_FILE, UP, load_config
from ...client.network.enrolment import home_key
from ...client.network.invite import read_invite
from ...client.network.membership import joined_invite
from ...common.platforms import is_linux
from ...protocol.errors import LocalError
from ...protocol.units import base58
from ..owner.chosen_hours import hours_in_force
from ..owner.hours import parse_hours
from ..owner.pausing import PauseState, pause_state
from ..process import NodeProcess
from ..status.extension import pause_notes
from .homes import HomeRow, membership_status
from .state import CURRENT_INVITE, NetworkFolder


class NetworkIdentity(Struct, frozen=True):
    name: str
    fingerprint: str


class Permissions(Struct, frozen=True, kw_only=True):
    """What a home may do. Only a founder invites and removes, and nodes and their checks need Linux."""

    invite: bool
    remove: bool
    control: bool
    check: bool


class Membership(Struct, frozen=True):
    homes: tuple[HomeRow, ...]
    removed: tuple[HomeRow, ...]


class NodeControls(Struct, frozen=True, kw_only=True):
    """The pause and hours of one of the home's nodes. `notes` says where they do not have their full effect."""

    name: str
    running: bool
    pause: PauseState
    hours: str | None
    notes: tuple[str, ...]


class GroupOverview(Struct, frozen=True, kw_only=True):
    """A home's view of its group. `own_home` is its key in the member list, and `timezone` is that of all hours."""

    network: NetworkIdentity | None
    is_founder: bool
    is_hosting: bool
    can: Permissions
    own_home: str | None
    membership: Membership | None
    nodes: tuple[NodeControls, ...]
    timezone: str


def group_overview(home: Path) -> GroupOverview:
    invite = joined_invite(home)
    status = membership_status(home, ())
    has_founded = is_founder(home)
    manages_members = has_founded and status is not None
    return GroupOverview(
        network=None if invite is None else NetworkIdentity(invite.name, invite.fingerprint),
        is_founder=has_founded,
        is_hosting=has_founded and NetworkFolder.of(home).is_running(),
        can=Permissions(invite=manages_members, remove=manages_members, control=is_linux(), check=is_linux()),
        own_home=None if status is None else base58(home_key(home).node_id),
        membership=None if status is None else Membership(status.homes, status.removed),
        nodes=tuple(node_controls(home / name) for name in node_names(home)),
        timezone=time.strftime("%Z"),
    )


def is_founder(home: Path) -> bool:
    """Return whether the network that `home` has joined is the one that was created there."""
    invite = joined_invite(home)
    own_invite = NetworkFolder.of(home).path / CURRENT_INVITE
    return invite is not None and own_invite.exists() and read_invite(own_invite).fingerprint == invite.fingerprint


def node_names(home: Path) -> list[str]:
    """Return the names of the identities that have been set up or started as a node."""
    folders = sorted(home.glob("*/"))
    return [folder.name for folder in folders if os.path.exists(folder / SAVED_FILE) or NodeProcess(folder).has_run()]


def node_controls(folder: Path) -> NodeControls:
    """Describe the node in an identity's folder. A stopped one has the hours with which `cyxnode up` would start it."""
    record = NodeProcess(folder).find()
    facts = {} if record is None else record.facts
    pause = pause_state(folder)
    notes = pause_notes(folder) if pause == "now" else []
    try:
        text = facts["hours"] if "hours" in facts else load_config(folder.parent).with_saved(folder).get(UP, "hours")
        configured_hours = None if text is None else parse_hours(str(text))
    except LocalError as error:
        notes.append(str(error))
        configured_hours = None
    try:
        hours = hours_in_force(folder, configured_hours)
    except LocalError as error:
        notes.append(str(error))
        hours = configured_hours
    return NodeControls(
        name=folder.name,
        running=record is not None,
        pause=pause,
        hours=None if hours is None else str(hours),
        notes=tuple(notes),
    )
