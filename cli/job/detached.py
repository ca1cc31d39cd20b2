"""Finds out what a job that no process follows is waiting for."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click
import trio

from ...common.text import plain
from ...protocol.errors import CyxError
from ...protocol.units import base58

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.requester.explanation import OnChain
    from ...client.requester.job_index import JobIndex
    from ...scheduler.buyer.log.job_log import JobLog
    from ...scheduler.buyer.log.waits import Wait

WORKER_ASKED_S = 15.0  # the time for joining the network and asking the worker


def read_detached_state(job_index: JobIndex, job_log: JobLog, rpc: str | None, program: str | None) -> OnChain | None:
    """Return the on-chain state of an unfinished job, and update `job_log.wait` in memory.

    Only the worker knows whether an open claim was refused, so the network is joined if there is such a claim.
    """
    from ...client.account import find_account
    from ...client.network.membership import current_rpc
    from ...client.requester.job_index import ask_chain
    from ...scheduler.buyer.log.costs import last_endpoint
    from ...scheduler.buyer.log.waits import NO_JURORS, REFUSED

    home = job_index.folder.parent
    if job_log.ended or not (rpc := rpc or current_rpc(home, last_endpoint(job_log.journal))):
        return None
    chain = trio.run(ask_chain, rpc, program, job_log)
    if chain is None or chain.fault:
        return chain
    if job_log.wait is None or job_log.wait.stage in (NO_JURORS, REFUSED):
        job_log.wait = chain.wait
    if chain.contract is not None and chain.contract.claim is not None and (job_index.folder / "key.json").is_file():
        program = program or base58(job_log.jobs[-1].program)
        try:
            account = find_account(home=home, name=job_index.folder.name, rpc=rpc, program=program, faucet=False)
            job_log.wait = trio.run(_ask_worker, account, job_log) or chain.wait
        except (CyxError, trio.TooSlowError) as error:
            cause = plain(str(error)) or "the worker did not answer"
            click.echo(f"warning: the jurors' verdicts on the open claim are unknown: {cause}", err=True)
    return chain


async def _ask_worker(account: Account, job_log: JobLog) -> Wait | None:
    from ...client.requester.session import open_session

    with trio.fail_after(WORKER_ASKED_S):
        async with open_session(account) as session:
            return await session.service.decisions.wait_of(job_log)
