"""The stake of a provider: asking before it is locked, and reporting and releasing it afterwards."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

import click

from ...protocol.contract.accounts import Config
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.contract.instructions import CheckIn, Stake, Withdraw
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.errors import LocalError
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol
from ..chain.session import WalletSession, on_terminal

if TYPE_CHECKING:
    from ...protocol.ports.ledger import Ledger

START_LAMPORTS = 20_000_000  # rent of the escrow account and the juror registrations, and the first transaction fees


def cyx(amount: int) -> str:
    """An amount of micro-CYX with its unit, without trailing zeros."""
    return f"{format_cyx(amount).rstrip('0').rstrip('.')} CYX"


def duration(seconds: float) -> str:
    """Rounded to the largest unit of which there are at least two."""
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{round(seconds / length)} {unit}"
    return f"{round(seconds)} s"


@dataclass(frozen=True, slots=True)
class StakePlan:
    """What starting the node would do to its money. `available` is in its wallet and its escrow balance."""

    address: str
    wanted: int
    staked: int
    available: int
    lamports: int
    terms: Config
    slot_ms: int
    balance: int = 0  # the part of `available` that is in the escrow account

    @property
    def missing(self) -> int:
        """What would be staked now."""
        return max(0, self.wanted - self.staked)

    def explanation(self) -> list[str]:
        """The amount, and how it can be lost."""
        locked = duration(self.terms.waits.place_kept * self.slot_ms / 1_000)
        beside = f", in addition to the {cyx(self.staked)} that are staked" if self.staked else ""
        share = f"1/{self.terms.deposit_divisor}"
        return [
            f"The node {self.address} will stake {cyx(self.missing)}{beside}.",
            f"  Registering as a juror locks {cyx(self.terms.place_stake)} until {locked} after `cyxnode down`.",
            f"  The rest covers deposits: a claim locks {SIGNERS_MAX} juror fees and {share} of an instalment's price.",
            "  You can lose stake: the deposit of each claim that jurors do not approve, because the result is wrong,",
            "  too few of them answer, or the node goes offline while they verify. Judging never costs stake.",
        ]


async def plan_stake(wallet: WalletSession, wanted: int) -> StakePlan:
    """Read the chain; nothing is sent."""
    ledger = wallet.ledger
    me = wallet.key.node_id
    terms = await ledger.config()
    purse = await ledger.purse(me)
    held = await ledger.wallet(me)
    staked, balance = (purse.stake, purse.balance) if purse else (0, 0)
    return StakePlan(
        base58(me), wanted, staked, balance + held.micro_cyx, held.lamports, terms, ledger.slot_ms, balance
    )


def check_amount(plan: StakePlan, *, bids: bool) -> None:
    """Raises LocalError for a stake with which the node could not register as a juror, or never bid."""
    each = plan.terms.place_stake
    total = max(plan.wanted, plan.staked)
    if total < each or (bids and total == each):
        text = f"{cyx(total)} is too little: a juror registration locks {cyx(each)}, and claims need a deposit besides"
        raise LocalError(text, field="stake", fix=f"give --stake {cyx(2 * each or 1).removesuffix(' CYX')} or more")


def check_funds(plan: StakePlan) -> None:
    """Raises LocalError that says which address needs how much."""
    lacking = [cyx(plan.missing - plan.available)] if plan.missing > plan.available else []
    if plan.lamports < START_LAMPORTS:
        lacking.append(f"{format_sol(START_LAMPORTS - plan.lamports).rstrip('0').rstrip('.')} SOL")
    if lacking:
        needed = " and ".join(lacking)
        how = f"send it there, or ask the network's operator for it (`cyxnode network grant {plan.address}`)"
        text = f"the address {plan.address} needs {needed} more to stake {cyx(plan.missing)} and pay fees"
        raise LocalError(f"{text}; nothing was staked", field="stake", fix=f"{how}, then run this command again")


def confirm(plan: StakePlan, say: Callable[[str], None], *, yes: bool) -> None:
    """Return only if the user agrees to stake. Without a terminal, only `yes` is agreement."""
    say("\n".join(plan.explanation()))
    if yes:
        return
    if not on_terminal():
        text = f"staking {cyx(plan.missing)} needs your confirmation, and there is no terminal; nothing was staked"
        raise LocalError(text, field="yes", fix="run it in a terminal, or add --yes")
    if not click.confirm(f"Stake {cyx(plan.missing)}?", err=True):
        click.echo("nothing was staked", err=True)
        raise click.Abort


@dataclass(frozen=True, slots=True)
class StakeReport:
    """The money of a node that has stopped, in micro-CYX. `unlocks_in_s` is None if the time is not known."""

    stake: int
    free: int
    in_contracts: int  # the deposits of open claims
    in_registrations: int
    unlocks_in_s: float | None
    balance: int
    withdrawn: int
    undecided_claims: int
    open_contracts: int

    def facts(self) -> dict[str, Any]:
        """For `--json`, with the unit in the name of each amount."""
        plain = ("unlocks_in_s", "undecided_claims", "open_contracts")
        return {name if name in plain else f"{name}_micro_cyx": value for name, value in asdict(self).items()}


async def leave_registries(ledger: Ledger, pools: set[bytes]) -> None:
    """End the registrations that a crashed node has left behind. One without which other nodes' claims could not be
    seated is left to expire."""
    from ...scheduler.juror.registration import is_dispensable

    for pool in sorted(pools | PROGRAM_POOLS.keys()):
        slot = await ledger.slot()
        roll = await ledger.roll(pool)
        own = [one for one in roll.places if one.key == ledger.signer and one.memory_mb and one.until >= slot]
        if any(is_dispensable(one.key, roll, slot, one.memory_mb) for one in own):
            await ledger.submit(CheckIn(pool, 0))


async def withdraw_free(ledger: Ledger) -> int:
    """Move the free stake, the earnings and the spare SOL to the wallet. Returns the micro-CYX moved."""
    purse = await ledger.purse(ledger.signer)
    if purse is None:
        return 0
    free = max(0, purse.free_stake)
    lamports = Lamports(0 if purse.at_risk else purse.lamports)
    if free or purse.balance or lamports:
        await ledger.submit(*([Stake(-free)] if free else []), Withdraw(MicroCyx(purse.balance + free), lamports))
    return purse.balance + free


async def report_stake(ledger: Ledger, pools: set[bytes], withdrawn: int) -> StakeReport | None:
    """None for a key that has never staked."""
    purse = await ledger.purse(ledger.signer)
    if purse is None:
        return None
    kept = (await ledger.config()).waits.place_kept
    slot = await ledger.slot()
    ends = list[int]()
    for pool in pools | PROGRAM_POOLS.keys():
        ends += [one.until + kept for one in (await ledger.roll(pool)).places if one.key == ledger.signer]
    unlocks_in_s = (max(ends) + 1 - slot) * ledger.slot_ms / 1_000 if ends and max(ends) >= slot else None
    free = max(0, purse.free_stake)
    contracts = [one for one in await ledger.contracts(ledger.signer) if one.worker == ledger.signer and not one.closed]
    return StakeReport(
        stake=purse.stake, free=free, in_contracts=purse.at_risk,
        in_registrations=max(0, purse.stake - purse.at_risk - free), unlocks_in_s=unlocks_in_s, balance=purse.balance,
        withdrawn=withdrawn, undecided_claims=sum(one.claim is not None for one in contracts),
        open_contracts=len(contracts),
    )  # fmt: skip
