"""Erases the consent and the cache of each home that is removed from the member list."""

from __future__ import annotations

from collections.abc import Callable

import structlog
import trio

from ....protocol.members.member_list import SignedList
from .grants import ScriptGrants

log = structlog.get_logger()


async def erase_removed_homes(grants: ScriptGrants, discard_cache: Callable[[bytes], None]) -> None:
    """Check the stored list, and then each new one, until cancelled.

    The consent has already lapsed with the removal. Its file goes last, so that a failure here is repeated later.
    """
    list_changed = trio.Event()

    def on_list(_: SignedList) -> None:
        list_changed.set()

    grants.roster.listeners.append(on_list)
    try:
        while True:
            for path, grant in grants.of_removed_homes():
                try:
                    discard_cache(grant.key)
                    path.unlink(missing_ok=True)
                    log.info("erased the consent and the cache of a removed home", home=grant.name)
                except OSError as error:
                    log.warning("the cache of a removed home was not erased", home=grant.name, cause=str(error))
            await list_changed.wait()
            list_changed = trio.Event()
    finally:
        grants.roster.listeners.remove(on_list)
