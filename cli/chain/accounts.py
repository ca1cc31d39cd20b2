"""Reads the costs of an identity's jobs from its journal, for the wallet commands."""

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
    """A buyer's open contracts, its total costs, and the costs of each job, keyed by the job's contract ids."""

    still_open: list[Contract]
    total: Money
    by_contract: dict[bytes, Money]


async def read_job_accounts(profile: Profile, ledger: Ledger) -> JobAccounts | None:
    """Settle the identity's abandoned contracts, and return the costs of its jobs on this network.

    Returns None if the identity has never bought anything. A failure prints a warning and also returns None, because
    the wallet can be shown without the journal.
    """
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
