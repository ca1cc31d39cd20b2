"""Plans a provider's stake before the start, and reports and releases it after the stop."""

from __future__ import annotations

import shlex
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from ...protocol.contract.accounts import Config
from ...protocol.contract.draw import SIGNERS_MAX
from ...protocol.contract.instructions import CheckIn, Stake, Withdraw
from ...protocol.contract.pools import PROGRAM_POOLS
from ...protocol.errors import LocalError, with_fix
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol

if TYPE_CHECKING:
    from ...protocol.ports.ledger import Ledger

START_LAMPORTS = 20_000_000  # rent of the escrow account and the juror registrations, and the first transaction fees


def cyx(amount: int) -> str:
    """Format micro-CYX as CYX, with the unit and without trailing zeros."""
    return f"{format_cyx(amount).rstrip('0').rstrip('.')} CYX"


def duration(seconds: float) -> str:
    """Format a duration, rounded to the largest unit that fits at least twice."""
    for unit, length in (("days", 86_400), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{round(seconds / length)} {unit}"
    return f"{round(seconds)} s"


@dataclass(frozen=True, slots=True)
class StakePlan:
    """A node's funds and the stake that it should start with, in micro-CYX.

    `available` is the sum of its wallet and escrow balances.
    """

    address: str
    target: int
    staked: int
    available: int
    lamports: int
    terms: Config
    slot_ms: int
    balance: int = 0  # the part of `available` that is in the escrow account
    has_lost: bool = False  # whether a claim of the node has ever failed, which costs its deposit

    @property
    def missing(self) -> int:
        """The amount that still has to be staked."""
        return max(0, self.target - self.staked)

    @property
    def replaces_loss(self) -> bool:
        """Whether staking the missing amount would make up for lost deposits.

        That takes the owner's confirmation unless money is free, or a faulty node would lose the whole wallet.
        """
        return self.has_lost and self.missing > 0

    def shortage_text(self, name: str) -> str:
        """Say that the node `name` starts with less than its target, and how to add the rest."""
        command = f"cyxnode wallet stake {cyx(self.missing).removesuffix(' CYX')} --name {shlex.quote(name)}"
        cause = "the node has lost stake, and" if self.has_lost else "the node"
        return with_fix(f"{cause} starts with {cyx(self.staked)} of {cyx(self.target)}", f"`{command}` adds the rest")

    def explanation(self) -> list[str]:
        """Return lines that tell the user how much will be staked, and how stake can be lost."""
        lock_time = duration(self.terms.waits.place_kept * self.slot_ms / 1_000)
        staked_note = f", in addition to the {cyx(self.staked)} that are staked" if self.staked else ""
        share = f"1/{self.terms.deposit_divisor}"
        return [
            f"The node {self.address} will stake {cyx(self.missing)}{staked_note}.",
            f"  Registering as a juror locks {cyx(self.terms.place_stake)} until {lock_time} after `cyxnode down`.",
            f"  The rest covers deposits: a claim locks {SIGNERS_MAX} juror fees and {share} of an instalment's price.",
            "  You can lose stake: the deposit of each claim that jurors do not approve, because the result is wrong,",
            "  too few of them answer, or the node goes offline while they verify. Judging never costs stake.",
        ]


async def plan_stake(ledger: Ledger, target: int) -> StakePlan:
    """Read the node's funds from the chain and plan a stake of `target`. No transaction is sent."""
    node_id = ledger.signer
    terms = await ledger.config()
    purse = await ledger.purse(node_id)
    holdings = await ledger.wallet(node_id)
    staked = purse.stake if purse else 0
    balance = purse.balance if purse else 0
    available = balance + holdings.micro_cyx
    has_lost = bool(purse and purse.failed)
    return StakePlan(
        base58(node_id), target, staked, available, holdings.lamports, terms, ledger.slot_ms, balance, has_lost
    )


def check_amount(plan: StakePlan, *, bids: bool) -> None:
    """Raise LocalError if the stake is too small to register as a juror or, with `bids`, to bid."""
    lock = plan.terms.place_stake
    total = max(plan.target, plan.staked)
    if total < lock or (bids and total == lock):
        text = f"{cyx(total)} is too little: a juror registration locks {cyx(lock)}, and claims need a deposit besides"
        raise LocalError(text, field="stake", fix=f"give --stake {cyx(2 * lock or 1).removesuffix(' CYX')} or more")


def check_funds(plan: StakePlan) -> None:
    """Raise LocalError, with the address and the missing amounts, if the node lacks CYX or SOL."""
    lacking = [cyx(plan.missing - plan.available)] if plan.missing > plan.available else []
    if plan.lamports < START_LAMPORTS:
        lacking.append(f"{format_sol(START_LAMPORTS - plan.lamports).rstrip('0').rstrip('.')} SOL")
    if lacking:
        needed = " and ".join(lacking)
        advice = f"send it there, or ask the network's operator for it (`cyxnode network grant {plan.address}`)"
        text = f"the address {plan.address} needs {needed} more to stake {cyx(plan.missing)} and pay fees"
        raise LocalError(f"{text}; nothing was staked", field="stake", fix=f"{advice}, then run this command again")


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

    def to_json(self) -> dict[str, Any]:
        """Return the report as JSON, with the unit appended to the key of each amount."""
        non_amounts = ("unlocks_in_s", "undecided_claims", "open_contracts")
        return {name if name in non_amounts else f"{name}_micro_cyx": value for name, value in asdict(self).items()}


async def leave_registries(ledger: Ledger, pools: set[bytes]) -> None:
    """End the juror registrations that a crashed node has left behind.

    A registration is left to expire instead if other nodes' claims could not get a jury without it.
    """
    from ...scheduler.juror.registration import is_dispensable

    for pool in sorted(pools | PROGRAM_POOLS.keys()):
        slot = await ledger.slot()
        registry = await ledger.roll(pool)
        registrations = [
            entry for entry in registry.places if entry.key == ledger.signer and entry.memory_mb and entry.until >= slot
        ]
        if any(is_dispensable(entry.key, registry, slot, entry.memory_mb) for entry in registrations):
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
    """Read from the chain which parts of the stake are free or locked. Returns None without an escrow account."""
    purse = await ledger.purse(ledger.signer)
    if purse is None:
        return None
    lock_slots = (await ledger.config()).waits.place_kept
    slot = await ledger.slot()
    unlock_slots = list[int]()
    for pool in pools | PROGRAM_POOLS.keys():
        unlock_slots += [
            entry.until + lock_slots for entry in (await ledger.roll(pool)).places if entry.key == ledger.signer
        ]
    unlocks_in_s = (
        (max(unlock_slots) + 1 - slot) * ledger.slot_ms / 1_000 if unlock_slots and max(unlock_slots) >= slot else None
    )
    free = max(0, purse.free_stake)
    contracts = [
        contract
        for contract in await ledger.contracts(ledger.signer)
        if contract.worker == ledger.signer and not contract.closed
    ]
    return StakeReport(
        stake=purse.stake,
        free=free,
        in_contracts=purse.at_risk,
        in_registrations=max(0, purse.stake - purse.at_risk - free),
        unlocks_in_s=unlocks_in_s,
        balance=purse.balance,
        withdrawn=withdrawn,
        undecided_claims=sum(contract.claim is not None for contract in contracts),
        open_contracts=len(contracts),
    )
