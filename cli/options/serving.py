"""Readiness messages and shutdown handling for long-running commands."""

from __future__ import annotations

import json
import os
import signal
import stat
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import click
import trio

from ...common.listen import parse_listen
from ...common.options import Decorator, Heading, option, stacked
from ...p2p.limits.transport import STOP_TIMEOUT_S

json_option = option("--json", "as_json", is_flag=True, help="Print one JSON line on standard output when ready.")
until_stdin_closes_option = option(
    "--until-stdin-closes", is_flag=True, help="Exit when standard input closes, so as not to outlive a parent process."
)
ready_options = stacked(until_stdin_closes_option, json_option)


def print_ready(as_json: bool, text: str, **fields: Any) -> None:
    """Print `text`, or `fields` as one JSON line, and flush, since a parent process may be waiting for it."""
    click.echo(json.dumps({"ready": True, **fields}) if as_json else text)
    sys.stdout.flush()


async def watch_signals(scope: trio.CancelScope, *, task_status: Any) -> None:
    """Cancel `scope` at SIGINT and SIGTERM."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for _ in signals:
            scope.cancel()


async def interruptible(action: Callable[[], Awaitable[int]]) -> int:
    """Run `action` and return its exit code, or 130 if a signal arrives first.

    A signal cancels the action at its next checkpoint. A KeyboardInterrupt could instead arrive while a child process
    is starting, and leave that process running.
    """
    code = 130
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(watch_signals, nursery.cancel_scope))
        code = await action()
        nursery.cancel_scope.cancel()
    return code


async def _wait_for_stdin_eof() -> None:
    if sys.platform == "win32":  # trio can wait only for sockets there
        while await trio.to_thread.run_sync(os.read, 0, 4096, abandon_on_cancel=True):
            pass
        return
    async with trio.lowlevel.FdStream(os.dup(0)) as stdin:  # The stream closes its descriptor.
        while await stdin.receive_some(4096):
            pass


async def _watch_hangups(stop: trio.Event, *, task_status: Any) -> None:
    """Set `stop` at SIGHUP. A second one changes nothing, since the shell and the kernel may each send one."""
    with trio.open_signal_receiver(signal.SIGHUP) as signals:
        task_status.started()
        async for _ in signals:
            _discard_terminal_output()
            stop.set()


def _discard_terminal_output() -> None:
    """Discard output unless it goes to a file. Writing to a closed terminal, or to a pipeline in it, would raise."""
    with open(os.devnull, "wb") as sink:
        for descriptor in (1, 2):
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                os.dup2(sink.fileno(), descriptor)


def run_with_graceful_stop(
    serve: Callable[[trio.Event], Awaitable[None]],
    *,
    until_stdin_closes: bool,
    stops_at_hangup: bool = False,
    stop_timeout_s: float = STOP_TIMEOUT_S,
    get_extra_time_s: Callable[[], float] = lambda: 0.0,
) -> None:
    """Run `serve`, and set its stop event at SIGINT, SIGTERM or, optionally, the end of standard input.

    `serve` is cancelled if it has not returned after `stop_timeout_s` plus the result of `get_extra_time_s`, which is
    called when the event is set. A second signal cancels it immediately. If standard input closes, it gets at most
    STOP_TIMEOUT_S, because the parent has died and the chain may be gone too.

    With `stops_at_hangup`, closing the terminal also sets the event, except under nohup.
    """
    stop = trio.Event()

    async def enforce_stop_timeout(scope: trio.CancelScope) -> None:
        await stop.wait()
        await trio.sleep(stop_timeout_s + get_extra_time_s())
        scope.cancel()

    async def handle_signals(scope: trio.CancelScope, *, task_status: Any) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if stop.is_set():
                    scope.cancel()
                stop.set()

    async def watch_stdin(scope: trio.CancelScope) -> None:
        await _wait_for_stdin_eof()
        stop.set()
        await trio.sleep(STOP_TIMEOUT_S)
        scope.cancel()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(handle_signals, nursery.cancel_scope))
            if stops_at_hangup and hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
                await nursery.start(partial(_watch_hangups, stop))
            nursery.start_soon(enforce_stop_timeout, nursery.cancel_scope)
            if until_stdin_closes:
                nursery.start_soon(watch_stdin, nursery.cancel_scope)
            await serve(stop)
            nursery.cancel_scope.cancel()

    trio.run(main)


def listen_option(default: str, text: str, *, env: bool = False) -> Decorator:
    """Return a decorator that adds --listen and passes it to the command as (host, port)."""
    return option(
        "--listen",
        metavar="HOST:PORT",
        default=default,
        show_default=True,
        env=env,
        parse=parse_listen,
        help=text,
        group=Heading.NETWORK,
    )
