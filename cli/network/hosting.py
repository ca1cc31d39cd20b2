"""Runs a network with the options of `cyxnode network create` or `run`, in this process or as a service."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from functools import partial

import click
import trio

from ...common.disk_space import ignoring_full_disk
from ...common.systemd import is_service, require_systemd
from ...ledger.client.rpc import Rpc
from ...node.network.hosting import open_network, prepare
from ...node.network.service import NetworkService
from ...node.network.start_report import StartReport
from ...node.network.state import NetworkFolder, NetworkState, local_host
from ..options.late_link import wait_for_address, wait_for_chain
from ..options.lingering import check_linger, offer_lingering
from ..options.paying import send_policy
from ..options.serving import run_with_graceful_stop
from .deploying import deploy_on_cluster
from .options import NetworkOptions, next_state
from .report import show_report


def start_network(options: NetworkOptions) -> None:
    folder = NetworkFolder.of(options.home)
    check_linger(options.linger, service=options.service)
    if options.service:
        return _start_service(folder, options)
    with folder.locked():
        state = next_state(options, folder.load())
        if is_service():
            wait_for_address(state.listen)
            state = wait_for_chain(partial(trio.run, _prepare, folder, state, options))
        else:
            state = trio.run(_prepare, folder, state, options)
        run_with_graceful_stop(partial(_serve, folder, state, options), until_stdin_closes=options.until_stdin_closes)


def _start_service(folder: NetworkFolder, options: NetworkOptions) -> None:
    """Install the network as a service, after a trial start here, where prompts and errors reach the user."""

    async def start_once() -> StartReport:
        state = await _prepare(folder, next_state(options, folder.load()), options)
        async with _open(folder, state, options) as report:
            return report

    require_systemd(f"cyxnode network {click.get_current_context().info_name}")
    service = NetworkService(options.home, options.metrics)
    with service.paused(), folder.locked():
        report = trio.run(start_once)
    service.start_network(local_host(report.state.listen), report.state.peer_port)
    show_report(report, as_json=options.as_json, service=service.unit)
    offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)


async def _prepare(folder: NetworkFolder, state: NetworkState, options: NetworkOptions) -> NetworkState:
    async def deploy(rpc: Rpc, checked_state: NetworkState) -> None:
        await deploy_on_cluster(rpc, folder, checked_state, options)

    return await prepare(folder, state, send_policy(), deploy)


def _open(
    folder: NetworkFolder, state: NetworkState, options: NetworkOptions
) -> AbstractAsyncContextManager[StartReport]:
    notify = ignoring_full_disk()(partial(click.echo, err=True))
    return open_network(
        folder,
        state,
        send_policy(),
        notify,
        new_invite=bool(options.new_invite),
        founder_name=options.display_name,
        metrics=options.metrics,
    )


async def _serve(folder: NetworkFolder, state: NetworkState, options: NetworkOptions, stop: trio.Event) -> None:
    folder.write_pid()
    async with _open(folder, state, options) as report:
        show_report(report, as_json=options.as_json)
        await stop.wait()
