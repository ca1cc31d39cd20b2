"""Repeats a node's start for as long as its chain is away, so that the PCs of a group can start in any order."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import click
import trio

from ...client.network.chain_check import NetworkUnreachable
from ...client.profile import Profile
from ...common.text import plain
from ...ledger.client.routes import token_of
from ...node.process import NodeProcess
from ...p2p.limits.transport import STOP_TIMEOUT_S
from ...protocol.errors import (
    CauseCode,
    ChainUnreachable,
    CyxError,
    NetworkReplaced,
    RpcRefused,
    TransactionUnknown,
    TransientError,
    causes,
)
from ...protocol.limits.deal import LEAVING_S
from ...protocol.limits.job import PROVIDER_POLL_S
from ..chain.session import open_wallet
from ..options.serving import run_with_graceful_stop
from .config import NodeConfig


class StartLoop:
    """Runs a node's whole start again after each outage, without end unless `--wait` is given.

    It waits on a private chain, with `--wait`, and as a service. Elsewhere a user who has mistyped an address gets the
    error at once. `settings` go into the node's process record. They are None if this process only prepares a service,
    and so must not take the node's lock. `find_outage` tells whether the outage lasts, and by default asks the chain.
    """

    def __init__(
        self,
        options: NodeConfig,
        settings: Mapping[str, Any] | None,
        *,
        is_service: bool,
        is_local: bool = False,
        find_outage: Callable[[], Awaitable[CyxError | None]] | None = None,
        deadline_s: float | None = None,
    ) -> None:
        self._options = options
        self._settings = settings
        is_private = bool(token_of(options.profile.rpc))
        self._waits = not is_local and (is_private or is_service or options.wait_s is not None)
        self._lock = ExitStack()
        self._process: NodeProcess | None = None
        self._find_outage = find_outage or partial(_find_outage, options.profile)
        self.deadline_s = deadline_s  # set by the first outage
        self._stop = trio.Event()

    def run(self, start: Callable[[], None], outage: BaseException | None = None) -> bool:
        """Call `start` until it returns. Return False if the process is stopped during an outage.

        `outage` is one that has already begun. Raises the outage's error after `--wait`, and NetworkReplaced as soon as
        another network answers.
        """
        if outage is not None and not self._waits:
            raise outage
        with self._lock:
            while (outage := outage or self._attempt(start)) is not None:
                if self._stop.is_set() or not self._wait(outage):
                    return False
                outage = None
        return True

    def run_node(self, main: Callable[[trio.Event], Awaitable[None]]) -> None:
        """Run `main` as the only node process of its identity. It receives an event that is set when it should stop."""
        self._run_until_stop(main, LEAVING_S + STOP_TIMEOUT_S, self._claim().drain_s)

    async def watch_chain(self, has_started: trio.Event) -> None:
        """Raise ChainUnreachable if the chain goes off before the node has started.

        Some steps of a start retry by themselves, and would neither report the wait nor end it after `--wait`.
        """
        while self._waits:
            with trio.move_on_after(PROVIDER_POLL_S):
                await has_started.wait()
            if has_started.is_set():
                self.deadline_s = None
                return
            if (outage := await self._find_outage()) is not None and not has_started.is_set():
                raise outage

    def _attempt(self, start: Callable[[], None]) -> BaseException | None:
        """Call `start`, and return the outage that has ended it. Any other error is raised."""
        try:
            start()
        except Exception as error:
            if not (self._waits and all(map(self._is_outage, causes(error)))):
                raise
            return causes(error)[0]
        return None

    def _is_outage(self, error: BaseException) -> bool:
        if isinstance(error, TransactionUnknown):  # Another attempt could stake twice, so the money must be free.
            return self._options.faucet
        if isinstance(error, NetworkUnreachable):
            return error.is_outage
        return isinstance(error, TransientError) and not isinstance(error, NetworkReplaced | RpcRefused)

    def _wait(self, outage: BaseException) -> bool:
        """Wait until the chain answers. Return False if the process is stopped first."""
        wait_s = self._options.wait_s
        if self.deadline_s is None:
            self.deadline_s = time.monotonic() + (math.inf if wait_s is None else wait_s)
        if (remaining_s := self.deadline_s - time.monotonic()) <= 0:
            raise outage
        cause = self._describe(outage)
        process = None if self._settings is None else self._claim()
        is_back = False

        async def poll(scope: trio.CancelScope) -> None:
            nonlocal is_back
            while not is_back:
                await trio.sleep(min(PROVIDER_POLL_S, remaining_s / 2))
                error = await self._find_outage()
                is_back = error is None or isinstance(error, NetworkReplaced)  # The next attempt reports that.
            scope.cancel()

        async def wait(stop: trio.Event) -> None:
            if process is not None:
                process.enter("starting", {"waiting": cause})
            report_wait(self._options, cause, is_off=_is_network_off(outage))
            with trio.move_on_after(remaining_s) as scope:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(poll, scope)
                    await stop.wait()
                    scope.cancel()

        self._run_until_stop(wait, STOP_TIMEOUT_S, lambda: 0.0)
        if self._stop.is_set():
            return False
        if not is_back:
            raise outage
        if process is not None:
            process.enter("starting", {})
        return True

    def _describe(self, outage: BaseException) -> str:
        from ...client.network.outage import chain_fallback

        if isinstance(outage, NetworkUnreachable):
            return plain(outage.message)
        fallback = chain_fallback(self._options.profile.home, self._options.profile.rpc)
        return plain(fallback.outage if fallback is not None and _is_network_off(outage) else str(outage))

    def _claim(self) -> NodeProcess:
        """Take the node's lock, and keep it between attempts. Raises NodeIsRunning if another process has it."""
        if self._process is None:
            process = NodeProcess(self._options.profile.identity()[1])
            self._lock.enter_context(process.claimed(self._settings))
            self._process = process
        return self._process

    def _run_until_stop(
        self, main: Callable[[trio.Event], Awaitable[None]], timeout_s: float, get_extra_time_s: Callable[[], float]
    ) -> None:
        async def run(stop: trio.Event) -> None:
            self._stop = stop
            await main(stop)

        run_with_graceful_stop(
            run,
            until_stdin_closes=self._options.until_stdin_closes,
            stop_timeout_s=timeout_s,
            get_extra_time_s=get_extra_time_s,
        )


def _is_network_off(outage: BaseException) -> bool:
    return isinstance(outage, ChainUnreachable | NetworkUnreachable) and not isinstance(outage, TransactionUnknown)


def report_wait(options: NodeConfig, cause: str, *, is_off: bool) -> None:
    """Say what the node waits for. `is_off` says that its network does not answer."""
    click.echo(f"waiting: {cause}; the node {'starts when it is back' if is_off else 'tries again'}", err=True)
    if options.as_json:
        fields = {
            "ready": False,
            "waiting": cause,
            "cause_codes": [CauseCode.NO_CHAIN] * is_off,
            "wait_s": options.wait_s,
        }
        # A program that gives no --wait takes the first line of standard output for the ready line.
        click.echo(json.dumps(fields), err=options.wait_s is None)


async def _find_outage(profile: Profile) -> ChainUnreachable | None:
    try:
        with suppress(RpcRefused):  # The node's start reports a refusal.
            async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
                await wallet.ledger.slot()
    except ChainUnreachable as error:
        return error
    return None
