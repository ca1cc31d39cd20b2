"""`cyxnode dashboard` and `cyxnode status`: the nodes, jobs and money of a home, in a browser or in a terminal."""

from __future__ import annotations

import json
from contextlib import nullcontext
from functools import partial
from importlib.resources import files
from pathlib import Path

import click
import msgspec
import trio

from ...client.seeds import SeedSources
from ...common.options import Heading, option
from ...node.status.limits import JOBS_SHOWN_MAX
from ...protocol.errors import LocalError
from ..browser import has_browser, open_in_browser
from ..options.seeding import IN_HOME, seed_options
from ..options.serving import print_ready, ready_options, run_with_graceful_stop
from ..options.settings import Command, home_option, program_option

PORT = 8330
WATCH_INTERVAL_S = 2.0


def _endpoint_options(command: Command) -> Command:
    text = "Solana RPC URL (default: the one that each identity last used)."
    return option("--rpc", "--url", default=None, env=True, shared=True, help=text, group=Heading.CONNECTION)(
        program_option(command)
    )


@click.command()
@home_option
@_endpoint_options
@seed_options(IN_HOME)
@click.option(
    "--port",
    type=click.IntRange(0, 65_535),
    show_default=f"{PORT}, or a free one if that is in use",
    help="Port on 127.0.0.1; 0 takes a free one.",
)
@click.option(
    "--browser/--no-browser", default=True, help="Open the page in a browser (default), or only print its URL."
)
@click.option("--grafana", is_flag=True, help="Print a Grafana dashboard for the nodes' metrics as JSON, and exit.")
@ready_options
def dashboard(
    home: Path,
    rpc: str | None,
    program: str | None,
    bootstrap: SeedSources,
    port: int | None,
    browser: bool,
    grafana: bool,
    as_json: bool,
    until_stdin_closes: bool,
) -> None:
    """Serve a web page with the slots, jobs, loss curves, earnings and balances of all identities in the home, and
    the members of its network. It works with or without a running node or chain, and only you can open it."""
    if grafana:
        click.echo(files("cyxnode.node.status").joinpath("grafana.json").read_text("utf-8"), nl=False)
        return
    _check_endpoint(rpc, program)
    _prepare_page()
    open_browser = browser and not as_json

    async def serve(stop: trio.Event) -> None:
        from ...common.http_server import listen_or_fall_back, serve_asgi, url_of
        from ...node.status.home import HomeReader
        from ...node.status.key_file import KEY_FILE, ensure_key
        from ...node.status.network import NetworkWatcher
        from ...node.status.page.key import address_text, key_link
        from ...node.status.page.web import LIMITS, dashboard_routes, loopback_app
        from ..sign_in import sign_in

        listeners = await listen_or_fall_back("127.0.0.1", port, PORT)
        url = url_of(listeners)
        key = ensure_key(home)
        key_file = (home / KEY_FILE).absolute()
        async with trio.open_nursery() as nursery:
            watcher = NetworkWatcher(home, rpc, program, bootstrap)
            app = loopback_app(dashboard_routes(HomeReader(home, nursery, rpc, program, network=watcher)), key)
            nursery.start_soon(serve_asgi, app, listeners, LIMITS)
            text = f"dashboard {address_text(url, key, key_file)}\n  Ctrl-C stops it"
            print_ready(as_json, text, url=url, key_file=str(key_file))
            if open_browser and has_browser():
                nursery.start_soon(sign_in, key_link(url, key), open_in_browser)
            await stop.wait()
            nursery.cancel_scope.cancel()

    run_with_graceful_stop(serve, until_stdin_closes=until_stdin_closes)


def _prepare_page() -> None:
    """Build the page if necessary. A failure is only a warning, because programs can still read the status."""
    from ...node.status.page.web import require_page

    try:
        require_page()
    except LocalError as error:
        click.echo(f"warning: {error}", err=True)


def _check_endpoint(rpc: str | None, program: str | None) -> None:
    from ...client.profile import program_id
    from ...ledger.client.endpoint import check_url

    program_id(program)
    if rpc is not None:
        check_url(rpc)


@click.command()
@home_option
@_endpoint_options
@click.option(
    "--limit", default=5, show_default=True, type=click.IntRange(1, JOBS_SHOWN_MAX), help="Past jobs of each role."
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object; with --watch, one line per update.")
@click.option("--watch", is_flag=True, help="Update every two seconds, until Ctrl-C.")
def status(home: Path, rpc: str | None, program: str | None, limit: int, as_json: bool, watch: bool) -> None:
    """Show the slots, jobs, earnings and balances of all identities in the home, and why a node has no work."""
    _check_endpoint(rpc, program)
    if watch:
        run_with_graceful_stop(partial(_watch, home, rpc, program, limit, as_json), until_stdin_closes=False)
    else:
        trio.run(_show_once, home, rpc, program, limit, as_json)


async def _show_once(home: Path, rpc: str | None, program: str | None, limit: int, as_json: bool) -> None:
    from ...node.status.home import HomeReader
    from ...node.status.limits import CHAIN_TIMEOUT_S
    from .text import status_lines

    reader = HomeReader(home, None, rpc, program)
    await reader.status(limit)
    await reader.read_chain(CHAIN_TIMEOUT_S)
    report = await reader.status(limit)
    click.echo(_json_line(report) if as_json else "\n".join(status_lines(report)))


async def _watch(home: Path, rpc: str | None, program: str | None, limit: int, as_json: bool, stop: trio.Event) -> None:
    from rich.console import Console
    from rich.text import Text

    from ...node.status.home import HomeReader
    from .text import status_lines

    console = Console()
    async with trio.open_nursery() as nursery:
        reader = HomeReader(home, nursery, rpc, program)
        full_screen = console.is_terminal and not as_json
        with console.screen() if full_screen else nullcontext() as screen:
            while not stop.is_set():
                report = await reader.status(limit)
                if screen is not None:
                    screen.update(Text("\n".join(status_lines(report))))
                else:
                    click.echo(_json_line(report) if as_json else "\n".join([*status_lines(report), ""]))
                with trio.move_on_after(WATCH_INTERVAL_S):
                    await stop.wait()
        nursery.cancel_scope.cancel()


def _json_line(value: object) -> str:
    """Encode `value` as ASCII-only JSON, so that control characters from a peer cannot reach the terminal."""
    return json.dumps(msgspec.to_builtins(value))
