"""What a node from release 0.1.0 needs at its start: a stake that it can afford, and word of its retired choices."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import msgspec
import structlog

from ...common.files import move_durably
from ...protocol.errors import LocalError, file_errors
from ...protocol.ports.ledger import Ledger
from ...protocol.units import base58, format_cyx

_log = structlog.get_logger()


class _Choices(msgspec.Struct, frozen=True):
    """A payout address, and the time at which the stake of a node that has left unlocks."""

    payout: str | None = None
    unbonding_at_s: int | None = None


def retire_choices(home: Path, node: bytes, warn: Callable[[str], None]) -> None:
    """Say once that the node's file in `.nodes/` no longer applies, and rename it.

    Raises LocalError if the node had left, so that it does not stake again before its owner has read that.
    """
    path = home / ".nodes" / f"{base58(node)}.json"
    if not path.exists():
        return
    fix = "delete the file, which no longer applies"
    with file_errors(path, field="home", fix=fix):
        try:
            choices = msgspec.json.decode(path.read_bytes(), type=_Choices)
        except ValueError as error:
            raise LocalError(f"{path} cannot be read: {error}", field="home", fix=fix) from None
        move_durably(path, path.with_suffix(".retired"))
    if choices.payout:
        warn(f"the payout address {choices.payout} no longer applies: use `wallet withdraw`, then `wallet send`")
    if choices.unbonding_at_s:
        fix = "repeat the command to start the node, or take its stake back with `cyxnode down --unstake`"
        raise LocalError("this node had left with `wallet unstake`, which no longer applies", field="stake", fix=fix)


async def affordable_stake(ledger: Ledger, target: int) -> int:
    """Return `target`, or a lower stake if a node on a migrated chain cannot afford it.

    Release 0.1.0 needed only 100 CYX. A node with too few funds logs a warning, and stakes the largest multiple of the
    registration stake that it owns.
    """
    purse = await ledger.purse(ledger.signer)
    unit = (await ledger.config()).place_stake
    if purse is None or not purse.stake or not unit:
        return target
    funds = purse.stake + purse.balance + (await ledger.wallet(ledger.signer)).micro_cyx
    if funds >= target:
        return target
    stake = max(purse.stake, funds // unit * unit)
    fix = f"send it more CYX: a node needs {format_cyx(unit)} to verify, and more than that to sell"
    _log.warning("the node cannot afford its full stake", staked=format_cyx(stake), wanted=format_cyx(target), fix=fix)
    return stake
