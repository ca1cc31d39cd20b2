"""Waits for a private chain, which is switched off together with the provider if they share a PC."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import replace

from ...protocol.errors import NetworkReplaced, RpcRefused, TransientError
from ...protocol.ports.machine import Clock
from ...scheduler.buyer.draft import current_draft
from ...scheduler.buyer.log.blocker import Blocker, chain_blocker
from ...scheduler.buyer.terms import JobTerms
from ...scheduler.buyer.waiting import wait_while, with_deadline
from ..account import Account
from ..compose import check_network
from ..network.membership import is_url_of, joined_invite
from ..network.outage import joined_policy


async def wait_for_network(account: Account, terms: JobTerms, clock: Clock, report: Callable[[str], None]) -> int:
    """Check the network like `check_network`, but wait while the chain that the home has joined does not answer.

    Returns the Unix time in ms at which the job's `wait` ends if some of it was used here, and otherwise 0.
    """
    profile = account.profile
    invite = joined_invite(profile.home)
    terms = with_deadline(terms, clock)
    start_by_ms = 0

    async def find_blocker(has_waited: bool) -> Blocker | None:
        nonlocal start_by_ms
        try:
            await check_network(account)
        except (NetworkReplaced, RpcRefused):  # A chain is up, and the check below reports its answer.
            return None
        except TransientError:
            start_by_ms = terms.start_by_ms
            blocker = chain_blocker(policy)
            hint = "" if policy.members.founder else " (its PC may be switched off; see `cyxnode network status`)"
            return replace(blocker, detail=blocker.detail + hint)
        return None

    if invite is not None and is_url_of(profile.home, invite, profile.rpc):
        policy = joined_policy(profile.home, profile.rpc)
        draft = current_draft()
        async with nullcontext() if draft is None else draft.unless_cancelled():
            await wait_while(find_blocker, terms, clock, report, lambda: chain_blocker(policy))
    await check_network(account)
    return start_by_ms
