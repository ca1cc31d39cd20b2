"""Runs a node's monitoring: the earnings record, console reports, Prometheus metrics and the dashboard."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from ..bootstrap.discovery import Discovery
from ..client.compose import Endpoints, as_measured_transport
from ..ledger.client.http import open_http_rpc
from ..scheduler.contract.watcher import NO_JOB
from ..scheduler.node import Node
from ..scheduler.wire.supervision import plain_nursery, supervised
from .earnings_log import report_earnings, report_enough_jurors
from .machine import read_machine
from .metrics import Gauges
from .metrics_server import open_metrics
from .status.diagnosis import RuleHealth
from .status.earnings import EarningsSync
from .status.home import HomeReader
from .status.key_file import ensure_key
from .status.network import NetworkWatcher
from .status.node import NodeObserver
from .status.page.web import dashboard_routes, json_response
from .status.record import EarningsRecord
from .status.running import NODE_PATH, publish_url


@asynccontextmanager
async def open_monitor(
    node: Node,
    discovery: Discovery,
    folder: Path,
    endpoints: Endpoints,
    listen: tuple[str, int] | None,
    notify: Callable[[str], None],
    rule_health: Callable[[], RuleHealth] | None = None,
) -> AsyncIterator[tuple[NodeObserver, str]]:
    """Monitor `node` while the context is open, and yield its observer and the URL of its dashboard and metrics.

    If `listen` is None, a free loopback port is used, on which the metrics need the dashboard's key.
    """
    context = node.party
    async with open_http_rpc(endpoints.rpc, endpoints.policy) as rpc, plain_nursery() as nursery:
        sync = EarningsSync(EarningsRecord(folder), context.ledger, rpc, context.me)
        observer = NodeObserver(node, sync, folder.name, endpoints.rpc, rule_health)
        await nursery.start(observer.run)
        nursery.start_soon(supervised, NO_JOB, report_earnings, observer, notify)
        nursery.start_soon(supervised, NO_JOB, report_enough_jurors, observer, notify)

        async def report(_: Request) -> Response:
            return json_response(await observer.report())

        watcher = NetworkWatcher(
            folder.parent, presence=node.presence, ledger=context.ledger, own_queue=node.listing.report
        )
        nursery.start_soon(supervised, NO_JOB, watcher.record_members)
        reader = HomeReader(folder.parent, nursery, own={folder.name: observer.report}, network=watcher)
        gauges = Gauges(
            as_measured_transport(context.wire.transport), node.presence, node, discovery, read_machine, observer
        )
        routes = [*dashboard_routes(reader), Route(NODE_PATH, report)]
        async with open_metrics(listen, gauges, routes, ensure_key(folder)) as url:
            with publish_url(folder, url):
                yield observer, url
        nursery.cancel_scope.cancel()
