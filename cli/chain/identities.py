"""Decides which of a home's keys a wallet command acts on.

`--name` or `--key` chooses. Without them, a home that has only one key uses it, so a provider sees its node's money.
Otherwise the command's default identity applies, and an error about funds names the identity that has enough.
"""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

import click
from click.core import ParameterSource

from ...client.profile import Profile
from ...protocol.errors import LocalError
from ...protocol.units import NodeId
from ..limits import WALLETS_MAX

BUYER = "requester"
T = TypeVar("T")


def _home_profiles(profile: Profile) -> list[Profile]:
    """Return the home's identities that can hold money, or none if the user has chosen one."""
    if profile.key is not None or click.get_current_context().get_parameter_source("name") != ParameterSource.DEFAULT:
        return []
    names = sorted(path.parent.name for path in profile.home.glob("[!.]*/key.json"))
    return [replace(profile, name=name) for name in names if name != "bootstrap"][:WALLETS_MAX]


def acting_profile(profile: Profile) -> Profile:
    """Return the identity that a wallet command acts on. A buyer never stands in for a node."""
    profiles = _home_profiles(profile)
    return profiles[0] if len(profiles) == 1 and profiles[0].name != BUYER else profile


def listed_profiles(profile: Profile) -> list[Profile]:
    """Return the identities whose balances are shown."""
    return _home_profiles(profile) or [profile]


async def check_funds(profile: Profile, check: Callable[[NodeId], Awaitable[T]]) -> T:
    """Run `check` for the identity's key. If it refuses the amount and accepts it of another key, name that one."""
    try:
        return await check(profile.identity()[0].node_id)
    except LocalError as error:
        others = [other for other in _home_profiles(profile) if other.name != profile.name and error.field == "amount"]
        for other in others:
            with suppress(LocalError):
                await check(other.identity()[0].node_id)
                break
        else:
            raise
        fix = f"add --name {shlex.quote(other.name)}, which has enough"
        raise LocalError(f"for the identity {profile.name}, {error.message}", field="amount", fix=fix) from None
