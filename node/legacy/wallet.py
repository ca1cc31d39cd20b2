"""Handles stakes from release 0.1.0, when a node starts and in `wallet balance --json`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import structlog

from ...ledger.client.rpc import Rpc
from ...ledger.legacy import first_program
from ...protocol.contract.accounts import Config, Purse
from ...protocol.limits.shared import MICRO
from ...protocol.ports.ledger import Ledger
from ...protocol.units import base58, format_cyx
from .node_choices import NodeChoices, read_choices

_REPUTATION_HALF = 10 * MICRO
_log = structlog.get_logger()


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


async def node_json(rpc: Rpc, config: Config, purse: Purse, home: Path) -> dict[str, Any] | None:
    """Return a node's stake in release 0.1.0's JSON format, or None if the key is not a node.

    Stake and earnings come from the escrow account, and the counters from the node's record on a migrated chain.
    """
    account = await rpc.get_account(bytes(first_program.address(first_program.LOCAL_PROGRAM, b"node", purse.owner)))
    old = (
        first_program.decode_node(account.data)
        if account is not None and account.owner == first_program.LOCAL_PROGRAM
        else None
    )
    choices = read_choices(home, purse.owner)
    if old is None and not purse.stake and choices == NodeChoices():
        return None
    old = old or first_program.NodeAccount(0, purse.owner, b"", purse.owner, 0, 0, 0, 0, 0, 0, 0, 0)
    is_locked = purse.free_stake < purse.stake
    unbonding_at_s = old.unbonding_at_s if purse.stake and not is_locked else 0
    if choices.unbonding_at_s is not None and purse.stake:
        unbonding_at_s = choices.unbonding_at_s
    if not purse.stake:
        standing = "retired" if old.retired else "withdrawn"
    elif unbonding_at_s:
        standing = "unbonding" if is_locked else "withdrawable"
    else:
        standing = "active" if purse.stake >= config.place_stake else "below_minimum"
    trust = MICRO * old.fees_generated // (old.fees_generated + _REPUTATION_HALF)
    return {
        "standing": standing,
        "stake_micro_cyx": purse.stake,
        "unbonding_at_s": unbonding_at_s or None,
        "earned_micro_cyx": purse.balance,
        "payout": choices.payout or base58(old.payout),
        "execution_class": old.execution_class.hex(),
        "active_since_slot": old.active_since_slot,
        "jobs_ok": old.jobs_ok,
        "failures": old.failures,
        "fees_generated_micro_cyx": old.fees_generated,
        "slashed_micro_cyx": old.slashed,
        "reputation_ppm": trust * (old.jobs_ok + 1) // (old.jobs_ok + old.failures + 1),
    }
