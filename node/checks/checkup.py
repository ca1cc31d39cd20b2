"""Runs the checks of `cyxnode doctor` concurrently, each with its own timeout.

A check returns a list of results. An exception or a timeout becomes a failed result, so it cannot hide the results of
other checks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum

import structlog
import trio

from ...common.commands import cyxnode_command
from ...protocol.causes import shortened
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, NetworkReplaced, first_error
from .limits import CHECK_TIMEOUT_S

log = structlog.get_logger()


class Level(Enum):
    """The severity of a result: FAILURE keeps a node from working, and WARNING keeps it from working well."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


@dataclass(frozen=True, slots=True)
class CheckResult:
    """One finding of a check. `fix` says in one line what to do about it, and is empty if the level is OK."""

    level: Level
    text: str
    fix: str = ""


def success(text: str) -> CheckResult:
    """Return the result of a check that passed."""
    return CheckResult(Level.OK, text)


def warning(text: str, fix: str) -> CheckResult:
    """Return the result for a problem that a node can run with."""
    return CheckResult(Level.WARNING, text, fix)


def failure(text: str, fix: str) -> CheckResult:
    """Return the result for a problem that keeps a node from working."""
    return CheckResult(Level.FAILURE, text, fix)


CheckFunction = Callable[[], Awaitable[Sequence[CheckResult]]]


@dataclass(frozen=True, slots=True)
class Check:
    """A named check with its timeout."""

    name: str
    run: CheckFunction
    timeout_s: float = CHECK_TIMEOUT_S


def in_thread(run: Callable[[], Sequence[CheckResult]]) -> CheckFunction:
    """Wrap a blocking check so that it runs in a thread. After a timeout, the thread is abandoned."""

    async def run_in_thread() -> Sequence[CheckResult]:
        results: Sequence[CheckResult] = await trio.to_thread.run_sync(run, abandon_on_cancel=True)  # type: ignore[call-arg]
        return results

    return run_in_thread


def in_sequence(first: CheckFunction, second: CheckFunction) -> tuple[CheckFunction, CheckFunction]:
    """Wrap two conflicting checks so that the second starts only when the first has finished or failed."""
    first_finished = trio.Event()

    async def run_first() -> Sequence[CheckResult]:
        try:
            return await first()
        finally:
            first_finished.set()

    async def run_second() -> Sequence[CheckResult]:
        await first_finished.wait()
        return await second()

    return run_first, run_second


async def run_checks(checks: Sequence[Check]) -> list[tuple[str, CheckResult]]:
    """Run all checks concurrently, and return (check name, result) pairs in the order of `checks`."""
    results: dict[str, Sequence[CheckResult]] = {}

    async def collect(check: Check) -> None:
        results[check.name] = await _run_check(check)

    async with trio.open_nursery() as nursery:
        for check in checks:
            nursery.start_soon(collect, check)
    return [(check.name, finding) for check in checks for finding in results[check.name]]


async def _run_check(check: Check) -> Sequence[CheckResult]:
    try:
        with trio.fail_after(check.timeout_s):
            return await check.run()
    except trio.TooSlowError:
        return [
            failure(f"timed out after {check.timeout_s:g} s", "check whether the machine or its network is overloaded")
        ]
    except Exception as error:
        return [_error_result(first_error(error))]


def _error_result(error: BaseException) -> CheckResult:
    if isinstance(error, LocalError):
        return failure(f"{error.field}: {error.message}", error.fix or "correct it")
    if isinstance(error, NetworkReplaced):
        return failure(error.message, error.fix)
    if isinstance(error, ChainUnreachable):
        fix = (
            f"join a network with `{cyxnode_command('up')} INVITE`, or ask the founder of yours to start it; "
            f"otherwise run one on this machine with `{cyxnode_command('up --local')}`, or give --rpc URL"
        )
        return failure(str(error), fix)
    if isinstance(error, CyxError):
        return failure(str(error), "check that the service it names is running and reachable")
    # Report an unexpected error as a failure, so that the other checks can finish.
    log.warning("check failed", cause=repr(error))
    return failure(
        shortened(f"the check itself failed: {error!r}", 200), "run it again with --log-level debug, and report it"
    )
