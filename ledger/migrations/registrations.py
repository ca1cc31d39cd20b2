"""Shortens the juror registrations of a private chain that an earlier release created.

No instruction changes Config, so the chain rewrites the account. A node of release 0.4.0 reads Config only at startup,
and would renew a shorter registration too late. The new lifetime therefore has its own field, and applies to the nodes
that have read it.
"""

from __future__ import annotations

from typing import Protocol

import structlog
from solders.account import Account
from solders.pubkey import Pubkey

from ..contracts.layout import config_address, decode_config, with_short_check_in

_BACKUP_PREFIX = b"long-registrations/"
_log = structlog.get_logger()


class _Chain(Protocol):
    """The part of `LocalChain` that the migration uses."""

    slot_ms: int

    def account(self, address: bytes, /) -> Account | None: ...
    def migrate_account(self, address: Pubkey, data: bytes, /, *, backup: bytes) -> None: ...


def shorten_registrations(chain: _Chain, program: Pubkey, seconds: int) -> None:
    """Make new registrations last at most `seconds`. This does nothing if they already do."""
    address = config_address(program)
    account = chain.account(bytes(address))
    slots = 1_000 * seconds // chain.slot_ms
    if account is not None and decode_config(account.data).waits.check_in > slots:
        chain.migrate_account(address, with_short_check_in(account.data, slots), backup=_BACKUP_PREFIX)
        _log.info("chain.registrations_shortened", seconds=seconds)
