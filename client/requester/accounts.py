"""Brings the accounts in an identity's journal up to date, for commands that do not join the network."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import trio

from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.identity_journal import open_buyer_journal
from ...protocol.contract.accounts import Contract
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.limits.job import JOB_LOGS_MAX
from ...protocol.ports.ledger import Ledger
from ...scheduler.buyer.bookkeeper import Bookkeeper
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog, read_job_logs
from ..limits import ACCOUNTS_READ_S
from ..profile import load_key, program_id
from ..world import SystemClock


async def update_jobs(folder: Path, rpc: str, program: str | None, jobs: Sequence[JobLog]) -> str:
    """Read the contracts of `jobs`, which have been announced. With the identity's key, abandoned contracts are settled
    first. Returns why that failed, or nothing."""
    try:
        has_key = (folder / "key.json").is_file()
        key = load_key(folder / "key.json") if has_key else KeyPair.generate()
        async with open_http_rpc(rpc) as client:
            ledger = LedgerClient(client, key, jobs[0].jobs[-1].program if program is None else program_id(program))
            with trio.move_on_after(ACCOUNTS_READ_S):
                if (await ledger.config()).genesis not in {told.jobs[-1].genesis for told in jobs}:
                    return "the RPC endpoint belongs to another network"
                with closing(open_buyer_journal(folder / "journal")) as journal:
                    books = Bookkeeper(ledger, journal, SystemClock())
                    await books.settle_abandoned()
                    for told in jobs:
                        await books.update(told.number)
                return ""
    except CyxError as error:
        return str(error)
    return f"the chain did not answer within {ACCOUNTS_READ_S:.0f} s"


async def update_accounts(folder: Path, ledger: Ledger) -> tuple[list[Contract], list[tuple[list[bytes], Money]]]:
    """Settle the abandoned contracts of the ledger's key, and read all that were open. Returns the contracts that are
    still open, and each job on this network: the ids of its contracts, and its money.
    LocalError while a node has the journal open as a LevelDB."""
    with closing(open_buyer_journal(folder / "journal")) as journal:
        books = Bookkeeper(ledger, journal, SystemClock())
        genesis = (await ledger.config()).genesis
        still_open = await books.settle_abandoned()
        await books.update_pending()
        found = []
        for told in read_job_logs(journal, JOB_LOGS_MAX):
            if not told.jobs or told.jobs[-1].genesis != genesis:
                continue
            if any(one.job not in told.costs.contracts for one in told.account.started if one.status != "ended"):
                await books.update(told.number)  # an earlier release left it so, and it is on no list
                told.read_costs()
            found.append(([named.job for named in told.jobs], told.account.money))
        return still_open, found
