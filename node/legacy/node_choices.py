"""What release 0.1.0 kept in a node's account on the chain, and today's Solana program has no place for."""

from __future__ import annotations

from pathlib import Path

import msgspec

from ...common.files import write_atomically
from ...protocol.errors import LocalError
from ...protocol.units import base58

FOLDER = ".nodes"  # in the home; no identity can have this name


class NodeChoices(msgspec.Struct, frozen=True, kw_only=True):
    """`payout` is where `wallet withdraw` sends the node's money, in base58. `unbonding_at_s` is when its stake comes
    free, from `wallet unstake` until `wallet stake --reactivate`. None leaves either to a migrated chain's record."""

    payout: str | None = None
    unbonding_at_s: int | None = None


def read_choices(home: Path, node: bytes) -> NodeChoices:
    """LocalError for a damaged file: money must not go to another address than the one that was asked for."""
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
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, msgspec.json.encode(choices))
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="home", fix="check owner, mode and space") from None


def _path(home: Path, node: bytes) -> Path:
    return home / FOLDER / f"{base58(node)}.json"
