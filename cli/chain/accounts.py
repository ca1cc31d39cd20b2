"""What the wallet commands take from an identity's journal: the accounts of its jobs."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from ...client.profile import Profile, identity_folder
from ...common.text import plain
from ...protocol.errors import CyxError

if TYPE_CHECKING:
    from ...protocol.contract.accounts import Contract
    from ...protocol.ports.ledger import Ledger
    from ...scheduler.buyer.log.account import Money


@dataclass(frozen=True, slots=True)
class JobAccounts:
    """The buyer's open contracts, the sum over all jobs, and each job's account by the ids of its contracts."""

    still_open: list[Contract]
    total: Money
    by_contract: dict[bytes, Money]


async def own_accounts(profile: Profile, ledger: Ledger) -> JobAccounts | None:
    """Settles the identity's abandoned contracts, and reads its jobs on this network. None if it has never bought
    anything, or if that fails, which standard error then says: the wallet can be shown without its journal."""
    from ...client.requester.accounts import update_accounts
    from ...scheduler.buyer.log.account import Money

    purse = await ledger.purse(ledger.signer)
    if purse is None or not purse.newest_number:
        return None
    try:
        still_open, jobs = await update_accounts(identity_folder(profile.home, profile.name), ledger)
    except CyxError as error:
        click.echo(f"the job costs could not be read: {plain(str(error))}", err=True)
        return None
    by_contract = {contract: money for contracts, money in jobs for contract in contracts}
    return JobAccounts(still_open, sum((money for _, money in jobs), Money()), by_contract)
