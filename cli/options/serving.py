"""What long-running commands share: saying that they are ready, and ending when they should."""

from __future__ import annotations

import json
import os
import signal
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


def say_ready(as_json: bool, text: str, **facts: Any) -> None:
    """One line on standard output, for a person or for a program that waits for it."""
    click.echo(json.dumps({"ready": True, **facts}) if as_json else text)
    sys.stdout.flush()


async def watch_signals(scope: trio.CancelScope, *, task_status: Any) -> None:
    """Cancel `scope` at SIGINT and SIGTERM."""
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        task_status.started()
        async for _ in signals:
            scope.cancel()


async def interruptible(action: Callable[[], Awaitable[int]]) -> int:
    """The result of `action`, or 130 when a signal came first.

    A signal cancels it at its next checkpoint: a KeyboardInterrupt could strike in the middle of starting a process,
    which nobody would then know to stop.
    """
    code = 130
    async with trio.open_nursery() as nursery:
        await nursery.start(partial(watch_signals, nursery.cancel_scope))
        code = await action()
        nursery.cancel_scope.cancel()
    return code


async def _stdin_closes() -> None:
    if sys.platform == "win32":  # trio can wait only for sockets there
        while await trio.to_thread.run_sync(os.read, 0, 4096, abandon_on_cancel=True):
            pass
        return
    async with trio.lowlevel.FdStream(0) as stdin:
        while await stdin.receive_some(4096):
            pass


def run_until_stopped(serve: Callable[[], Awaitable[None]], *, until_stdin_closes: bool) -> None:
    """Run `serve` until SIGINT, SIGTERM, or the end of standard input; a stop is not an error."""

    async def watch_stdin(scope: trio.CancelScope) -> None:
        await _stdin_closes()
        scope.cancel()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(watch_signals, nursery.cancel_scope))
            if until_stdin_closes:
                nursery.start_soon(watch_stdin, nursery.cancel_scope)
            await serve()
            nursery.cancel_scope.cancel()

    trio.run(main)


def run_until_told(
    serve: Callable[[trio.Event], Awaitable[None]],
    *,
    until_stdin_closes: bool,
    within_s: float = STOP_TIMEOUT_S,
    extra_s: Callable[[], float] = float,
) -> None:
    """Run `serve`, which ends by itself once its event is set: at SIGINT, SIGTERM, or the end of standard input.

    It then has `within_s` plus what `extra_s` returns at that moment. It has less after a second signal, or when its
    parent has died, which may have taken the chain along.
    """
    told = trio.Event()

    async def wait_for_the_end(scope: trio.CancelScope) -> None:
        await told.wait()
        await trio.sleep(within_s + extra_s())
        scope.cancel()

    async def watch(scope: trio.CancelScope, *, task_status: Any) -> None:
        with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
            task_status.started()
            async for _ in signals:
                if told.is_set():
                    scope.cancel()
                told.set()

    async def watch_stdin(scope: trio.CancelScope) -> None:
        await _stdin_closes()
        told.set()
        await trio.sleep(STOP_TIMEOUT_S)
        scope.cancel()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(watch, nursery.cancel_scope))
            nursery.start_soon(wait_for_the_end, nursery.cancel_scope)
            if until_stdin_closes:
                nursery.start_soon(watch_stdin, nursery.cancel_scope)
            await serve(told)
            nursery.cancel_scope.cancel()

    trio.run(main)


def listen_option(default: str, text: str, *, env: bool = False) -> Decorator:
    """--listen, passed to the command as (host, port)."""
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
