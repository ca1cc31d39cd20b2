"""How `cyxnode doctor` works: checks that know nothing of one another, each bounded in time, none hiding another.

A check returns findings; what it raises becomes a finding too, so a failure is told and the next check still speaks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from enum import Enum

import structlog
import trio

from ...protocol.causes import shortened
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, first_error
from ..limits import CHECK_TIMEOUT_S

log = structlog.get_logger()


class Level(Enum):
    """How bad a finding is: FAILURE keeps a node from working, WARNING from working well."""

    OK = "ok"
    WARNING = "warning"
    FAILURE = "failure"


@dataclass(frozen=True, slots=True)
class CheckResult:
    """What a check found, and in one line what to do about it (empty when OK)."""

    level: Level
    text: str
    fix: str = ""


def fine(text: str) -> CheckResult:
    """All is well."""
    return CheckResult(Level.OK, text)


def warning(text: str, fix: str) -> CheckResult:
    """It works, but not well."""
    return CheckResult(Level.WARNING, text, fix)


def failure(text: str, fix: str) -> CheckResult:
    """It does not work."""
    return CheckResult(Level.FAILURE, text, fix)


Ask = Callable[[], Awaitable[Sequence[CheckResult]]]


@dataclass(frozen=True, slots=True)
class Check:
    """One question."""

    name: str
    ask: Ask
    within_s: float = CHECK_TIMEOUT_S


def aside(ask: Callable[[], Sequence[CheckResult]]) -> Ask:
    """A check that blocks, in a thread; a late one is left behind, and ends with the process."""

    async def asked() -> Sequence[CheckResult]:
        answer: Sequence[CheckResult] = await trio.to_thread.run_sync(ask, abandon_on_cancel=True)  # type: ignore[call-arg]
        return answer

    return asked


def in_turn(first: Ask, second: Ask) -> tuple[Ask, Ask]:
    """Two questions that would be in each other's way: the second waits until the first is answered, or fails."""
    over = trio.Event()

    async def ask_first() -> Sequence[CheckResult]:
        try:
            return await first()
        finally:
            over.set()

    async def ask_second() -> Sequence[CheckResult]:
        await over.wait()
        return await second()

    return ask_first, ask_second


async def examine(checks: Sequence[Check]) -> list[tuple[str, CheckResult]]:
    """Ask all at once; findings in the order of the checks."""
    found: dict[str, Sequence[CheckResult]] = {}

    async def one(check: Check) -> None:
        found[check.name] = await _asked(check)

    async with trio.open_nursery() as nursery:
        for check in checks:
            nursery.start_soon(one, check)
    return [(check.name, finding) for check in checks for finding in found[check.name]]


async def _asked(check: Check) -> Sequence[CheckResult]:
    try:
        with trio.fail_after(check.within_s):
            return await check.ask()
    except trio.TooSlowError:
        return [
            failure(f"timed out after {check.within_s:g} s", "check whether the machine or its network is overloaded")
        ]
    except Exception as error:
        return [_of(first_error(error))]


def _of(error: BaseException) -> CheckResult:
    if isinstance(error, LocalError):
        return failure(f"{error.field}: {error.message}", error.fix or "correct it")
    if isinstance(error, ChainUnreachable):
        return failure(str(error), "start `cyxnode chain run`, or give --rpc URL")
    if isinstance(error, CyxError):
        return failure(str(error), "check that the service it names is running and reachable")
    # A check met what nobody thought of: the others shall still speak.
    log.warning("check failed", cause=repr(error))
    return failure(
        shortened(f"the check itself failed: {error!r}", 200), "run it again with --log-level debug, and report it"
    )
