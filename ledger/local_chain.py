"""Runs the local chain for `cyxnode chain run`: its genesis, its slot ticker, and its RPC and WebSocket servers."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import structlog
import trio
from solders.pubkey import Pubkey

from ..protocol.contract.accounts import Waits
from ..protocol.errors import DiskFull, LocalError, first_error
from ..protocol.units import base58
from .contracts.layout import FIRST_LOCAL_PROGRAM_ID, LOCAL_PROGRAM_ID, config_address
from .deployment.genesis import ensure_genesis
from .deployment.waits import rescale_waits
from .endpoint.behavior import EndpointBehavior
from .endpoint.endpoint import PublicEndpoint
from .endpoint.subscriptions import LeveledSubscriptions
from .local.chain import LocalChain
from .local.group_commit import GroupCommit
from .migrations.first_release_chain import migrate_chain
from .runtime.addresses import LOCAL_MINT
from .server.http import open_port_pair, serve_http, serve_rpc
from .server.methods import RpcMethods
from .server.pubsub import serve_pubsub
from .server.subscriptions import Subscriptions

if TYPE_CHECKING:
    from trio_typing import TaskStatus

_log = structlog.get_logger()


async def serve_chain(
    host: str,
    port: int,
    data_dir: Path | None,
    *,
    bare: bool = False,
    waits: Waits | None = None,
    behavior: EndpointBehavior | None = None,
    seed: int = 0,
    on_first_program: Callable[[], None] = lambda: None,
    task_status: TaskStatus[str] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve a local chain until cancelled, and pass its URL to `task_status` once nodes can register.

    Without `data_dir`, the chain lives only in memory. Port 0 picks a free port, and the next port serves WebSockets.
    `bare` and `waits` are passed to `ensure_genesis`. With a `behavior`, the chain imitates a public endpoint whose
    faults are drawn from `seed`. A chain from release 0.1.0 is migrated first, and triggers `on_first_program` at every
    start.

    Raises LocalError if the host, port or data directory is unusable.
    """
    start_s = time.monotonic()
    path = data_dir / "chain" if data_dir is not None else None
    cluster = _load(path, behavior)
    try:
        await ensure_genesis(
            cluster, bare=bare, waits=waits and rescale_waits(waits, cluster.slot_ms), seats_claims=behavior is None
        )
        first_config = bytes(config_address(Pubkey.from_bytes(FIRST_LOCAL_PROGRAM_ID)))
        if cluster.store is not None and not bare and (account := cluster.account(first_config)) and account.data:
            migrate_chain(cluster, cluster.store)
            cluster.close()
            cluster = _load(path, behavior)
            await ensure_genesis(cluster, seats_claims=behavior is None)
        if not bare and (account := cluster.account(FIRST_LOCAL_PROGRAM_ID)) and account.executable:
            on_first_program()
        (listeners, bound_port), (socket_listeners, _) = await open_port_pair(host, port)
        commit = GroupCommit(cluster.store)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(commit.run)
            if behavior is None:
                pubsub = await nursery.start(serve_pubsub, Subscriptions(cluster), socket_listeners, commit.durable)
                nursery.start_soon(serve_rpc, RpcMethods(cluster).call, listeners, pubsub.handler, commit.durable)
            else:
                endpoint = PublicEndpoint(cluster, behavior, seed)
                subscriptions = LeveledSubscriptions(endpoint)
                pubsub = await nursery.start(
                    serve_pubsub, subscriptions, socket_listeners, commit.durable, endpoint.outage
                )
                nursery.start_soon(serve_http, endpoint.post, listeners, pubsub.handler, commit.durable)
            nursery.start_soon(tick, cluster, wall_unix_s)
            url = f"http://{f'[{host}]' if ':' in host else host}:{bound_port}"
            _log.info(
                "chain.ready",
                url=url,
                program=base58(LOCAL_PROGRAM_ID),
                mint=base58(LOCAL_MINT),
                genesis=base58(cluster.genesis_hash),
                slot=cluster.slot,
                data_dir=str(data_dir) if data_dir else None,
                started_in_ms=int(1000 * (time.monotonic() - start_s)),
            )
            task_status.started(url)
    except BaseExceptionGroup as group:
        _, other_errors = group.split(LocalError)
        if other_errors is None:
            raise first_error(group) from None
        raise
    finally:
        cluster.close()


def _load(path: Path | None, behavior: EndpointBehavior | None) -> LocalChain:
    cluster = LocalChain(os.urandom, now_unix_s=wall_unix_s(), path=path)
    if behavior is not None and behavior.slot_ms is not None:
        cluster.slot_ms = behavior.slot_ms
    return cluster


async def tick(cluster: LocalChain, unix_s: Callable[[], int]) -> None:
    """Advance one slot every `cluster.slot_ms` of trio's clock. Time lost in a pause is not caught up.

    While the disk is full the chain stands still, so no deadline passes.
    """
    is_waiting = False
    due = trio.current_time()
    while True:
        due = max(due + cluster.slot_ms / 1000, trio.current_time())
        await trio.sleep_until(due)
        try:
            cluster.advance(unix_s())
            is_waiting = False
        except DiskFull as error:
            if not is_waiting:
                _log.warning("the chain waits for disk space", cause=str(error))
            is_waiting = True


def wall_unix_s() -> int:
    return int(time.time())
