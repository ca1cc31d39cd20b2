"""Lets a private chain that was restored from a backup skip the slots that its members may have seen.

Members refuse a chain whose slot goes back. A chain never makes more than one slot per LOCAL_SLOT_MS, so the backup's
age limits how far the original came. An ordinary restart skips nothing, so deadlines stand still while the chain is
off. A copy is recognised by the change time of an empty file, which copying cannot preserve.
"""

from __future__ import annotations

import os
from contextlib import closing
from pathlib import Path

import structlog
from solders.account import Account
from solders.pubkey import Pubkey

from ...protocol.contract.restores import RESTORES_ADDRESS, Restore, decode_restores, encode_restores
from ..journal import unusable_store
from ..local.chain import LOCAL_SLOT_MS
from ..local.store import ChainStore
from ..runtime.addresses import SYSTEM_PROGRAM

MARKER_FILE = "original"
_RESTORED = b"restored"  # Stands in for the marker's change time, and never equals one.
_ACCOUNT_LAMPORTS = 10**7  # enough to be rent-exempt
_log = structlog.get_logger()


def mark_restored(store: ChainStore, min_slot: int = 0) -> None:
    """Make the chain's next start skip the lost slots, and at least all before `min_slot`."""
    store.set_origin(_RESTORED + min_slot.to_bytes(8, "big"))


def skip_lost_slots(folder: Path, now_unix_s: int) -> None:
    """Advance the stored chain in `folder` if it is a copy, and record that in an account for its members."""
    with closing(ChainStore(folder)) as store:
        previous_origin = store.origin()
        origin = _marker_time(folder)
        if previous_origin == origin:
            return
        if previous_origin is not None and (slots := list(store.slots())):
            last_slot, _, backup_unix_s = slots[-1]
            age_s = max(0, now_unix_s - backup_unix_s) + 1  # Both times are rounded down.
            resumed_slot = last_slot + 1 + 1_000 * age_s // LOCAL_SLOT_MS
            if previous_origin.startswith(_RESTORED):
                resumed_slot = max(resumed_slot, int.from_bytes(previous_origin.removeprefix(_RESTORED), "big"))
            restore = Restore(last_slot + 1, resumed_slot, backup_unix_s)
            _record(store, restore)
            store.put_slot(resumed_slot - 1, os.urandom(32), now_unix_s, expired=0)
            _log.warning(str(restore), skipped_slots=resumed_slot - restore.first_lost_slot)
        store.set_origin(origin)


def _marker_time(folder: Path) -> bytes:
    marker = folder / MARKER_FILE
    try:
        if not marker.exists():
            marker.touch()
        return b"%d" % marker.stat().st_ctime_ns
    except OSError as error:
        raise unusable_store(folder, str(error.strerror)) from None


def _record(store: ChainStore, restore: Restore) -> None:
    address = Pubkey.from_bytes(RESTORES_ADDRESS)
    earlier_data = next((account.data for key, account in store.accounts() if key == address), b"")
    data = encode_restores([*decode_restores(earlier_data), restore])
    store.replace_accounts({address: Account(_ACCOUNT_LAMPORTS, data, SYSTEM_PROGRAM, False, 0)}, backup=b"restore/")
