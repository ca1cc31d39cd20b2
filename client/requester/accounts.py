"""Updates the job costs in an identity's journal from the chain, for commands that do not join the network."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

import trio

from ...ledger.client.endpoint import check_url
from ...ledger.client.http import open_http_rpc
from ...ledger.client.ledger import LedgerClient
from ...ledger.client.routes import token_of
from ...ledger.identity_journal import open_buyer_journal
from ...protocol.contract.accounts import Contract
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.ports.ledger import Ledger
from ...scheduler.buyer.bookkeeper import Bookkeeper
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog, numbers_kept, read_job_logs
from ..limits import ACCOUNTS_READ_TIMEOUT_S, PRIVATE_CHAIN_CONTACT_S
from ..network.admission import stored_members
from ..profile import load_key, program_id
from ..world import SystemClock
from .removal import handle_removal


async def update_jobs(folder: Path, rpc: str, program: str | None, jobs: Sequence[JobLog]) -> str:
    """Update the costs of announced `jobs` from the chain, and return an error message, or "" on success.

    If the identity's key is available, its abandoned contracts are settled first.
    """
    try:
        check_url(rpc)
        timeout_s = PRIVATE_CHAIN_CONTACT_S if token_of(rpc) else ACCOUNTS_READ_TIMEOUT_S
        has_key = (folder / "key.json").is_file()
        key = load_key(folder / "key.json") if has_key else KeyPair.generate()
        address = jobs[0].jobs[-1].program if program is None else program_id(program)
        with trio.move_on_after(timeout_s) as timeout:
            async with open_http_rpc(rpc) as client:
                ledger = LedgerClient(client, key, address)
                if (await ledger.config()).genesis not in {job_log.jobs[-1].genesis for job_log in jobs}:
                    return "the RPC endpoint belongs to another network"
                timeout_s = ACCOUNTS_READ_TIMEOUT_S
                timeout.deadline = trio.current_time() + timeout_s
                with closing(open_buyer_journal(folder / "journal")) as journal:
                    bookkeeper = Bookkeeper(
                        ledger, journal, SystemClock(), stored_members(folder.parent, ledger.program)
                    )
                    await bookkeeper.settle_abandoned()
                    for job_log in jobs:
                        await bookkeeper.update(job_log.number)
                return ""
    except CyxError as error:
        return str(await handle_removal(folder, rpc, error))
    return f"the chain did not answer within {timeout_s:.0f} s"


async def update_accounts(folder: Path, ledger: Ledger) -> tuple[list[Contract], list[tuple[list[bytes], Money]]]:
    """Settle the signer's abandoned contracts, and update the costs of all jobs with open contracts.

    Returns the contracts that remain open, and the contract ids and costs of each job on this network. Raises
    LocalError while a node has the journal open as a LevelDB.
    """
    with closing(open_buyer_journal(folder / "journal")) as journal:
        bookkeeper = Bookkeeper(ledger, journal, SystemClock(), stored_members(folder.parent, ledger.program))
        genesis = (await ledger.config()).genesis
        open_contracts = await bookkeeper.settle_abandoned()
        await bookkeeper.update_pending()
        job_costs = []
        for job_log in read_job_logs(journal, len(numbers_kept(journal))):
            if not job_log.jobs or job_log.jobs[-1].genesis != genesis:
                continue
            if any(
                contract.job not in job_log.costs.contracts
                for contract in job_log.account.started
                if contract.status != "ended"
            ):
                await bookkeeper.update(job_log.number)  # earlier releases did not list such a job as pending
                job_log.read_costs()
            job_costs.append(([announcement.job for announcement in job_log.jobs], job_log.account.money))
        return open_contracts, job_costs
