"""Runs a private chain: the local chain's runtime under secret keys, behind `PrivateEndpoint`."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

import structlog
import trio
from solders.pubkey import Pubkey

from ...common.http_server import serve_asgi
from ..deployment.deploy import program_data
from ..deployment.network import DeploymentPlan, deploy_network
from ..identity_journal import open_node_journal
from ..local.chain import LocalChain
from ..local.group_commit import GroupCommit
from ..local.seating import seat_claims
from ..local_chain import tick, wall_unix_s
from ..migrations.registrations import shorten_registrations
from ..server.direct import DirectRpc
from .access import ChainAccess
from .endpoint import HTTP_LIMITS, PrivateEndpoint
from .methods import PrivateMethods
from .quotas import FaucetQuota, JurorQuota, MemberLimits
from .restoring import skip_lost_slots

CHAIN_FOLDER = "chain"
QUOTAS_FOLDER = "quotas"
REGISTRATION_S = 120
"""How long a juror's registration lasts, unless the founder chose another time.

An absent juror can be selected until it expires, so it is short.
"""
_log = structlog.get_logger()


@asynccontextmanager
async def open_private_chain(
    folder: Path,
    plan: DeploymentPlan,
    limits: MemberLimits,
    access: ChainAccess,
    listeners: Sequence[trio.SocketListener],
    *,
    tls: ssl.SSLContext | None = None,
    plain_http: bool = True,
) -> AsyncIterator[LocalChain]:
    """Create or reopen the chain in `folder`, bring it to the state of `plan`, and serve it while the context is open.

    The plan's payer holds all SOL and pays the faucet's grants. A program of an earlier release is upgraded.
    """
    skip_lost_slots(folder / CHAIN_FOLDER, wall_unix_s())
    with (
        closing(
            LocalChain(os.urandom, now_unix_s=wall_unix_s(), path=folder / CHAIN_FOLDER, faucet=plan.payer)
        ) as cluster,
        closing(open_node_journal(folder / QUOTAS_FOLDER)) as journal,
    ):
        async with trio.open_nursery() as nursery:
            commit = GroupCommit(cluster.store)
            nursery.start_soon(commit.run)
            nursery.start_soon(tick, cluster, wall_unix_s)
            mint = await _deploy(cluster, plan)
            await commit.durable()
            if plan.terms is not None and "check_in" not in plan.terms.waits_s:
                shorten_registrations(cluster, plan.program.pubkey(), REGISTRATION_S)
            quotas = FaucetQuota(journal, limits), JurorQuota(journal, limits.jurors_per_home)
            methods = PrivateMethods(cluster, plan.program.pubkey(), mint, *quotas)
            endpoint = PrivateEndpoint(
                methods.call, access, commit.durable, plain_http=plain_http, genesis=cluster.genesis_hash
            )
            nursery.start_soon(serve_asgi, endpoint, listeners, HTTP_LIMITS, tls)
            yield cluster
            nursery.cancel_scope.cancel()


async def _deploy(cluster: LocalChain, plan: DeploymentPlan) -> Pubkey:
    """Deploy or upgrade the program as `plan` says, and return the mint's address."""
    rpc = DirectRpc(cluster)
    seat_claims(cluster, plan.program.pubkey())
    deployment = await program_data(rpc, plan.program.pubkey())
    if deployment is not None:
        is_immutable = deployment.authority != bytes(plan.payer.pubkey())
        plan = replace(plan, elf=deployment.code) if is_immutable else replace(plan, upgrade=True)
    elif plan.terms is not None:
        plan = replace(plan, terms=replace(plan.terms, waits_s={"check_in": REGISTRATION_S, **plan.terms.waits_s}))
    result = await deploy_network(rpc, plan, warn=_log.warning)
    assert result.config is not None, "the plan has terms"
    return Pubkey.from_bytes(result.config.mint)
