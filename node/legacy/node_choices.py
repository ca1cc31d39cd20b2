"""Stores in the home those node settings that release 0.1.0 kept on the chain, and the current program does not."""

from __future__ import annotations

from pathlib import Path

import msgspec

from ...common.files import write_atomically
from ...protocol.errors import LocalError, file_errors
from ...protocol.units import base58

FOLDER = ".nodes"  # in the home; no identity can have this name


class NodeChoices(msgspec.Struct, frozen=True, kw_only=True):
    """A node's payout address and unbonding time.

    `payout` is where `wallet withdraw` sends its funds, in base58. `unbonding_at_s` is when its stake unlocks; `wallet
    unstake` sets it, and `wallet stake --reactivate` resets it to 0. For a field that is None, the node's record on a
    migrated chain applies.
    """

    payout: str | None = None
    unbonding_at_s: int | None = None


def read_choices(home: Path, node: bytes) -> NodeChoices:
    """Read a node's choices. A damaged file raises LocalError, since the defaults might pay the wrong address."""
    path = _path(home, node)
    try:
        return msgspec.json.decode(path.read_bytes(), type=NodeChoices)
    except FileNotFoundError:
        return NodeChoices()
    except (OSError, ValueError) as error:
        fix = "restore the file, or delete it and give `wallet stake 0 --payout` again"
        raise LocalError(f"{path} cannot be read: {error}", field="home", fix=fix) from None


def change_choices(home: Path, node: bytes, **changes: str | int) -> None:
    path = _path(home, node)
    choices = msgspec.structs.replace(read_choices(home, node), **changes)
    with file_errors(path, field="home", fix="check owner, mode and space"):
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, msgspec.json.encode(choices))


def _path(home: Path, node: bytes) -> Path:
    return home / FOLDER / f"{base58(node)}.json"
