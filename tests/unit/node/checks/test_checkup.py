"""How the doctor's checks run beside one another."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from cyxnode.node.checks.checkup import Check, CheckResult, Level, in_sequence, run_checks, success


async def test_a_sequential_check_waits_for_its_predecessor_even_if_that_fails(autojump_clock: object) -> None:
    over: list[str] = []

    async def fails() -> Sequence[CheckResult]:
        await trio.sleep(1)
        over.append("first")
        raise ValueError

    async def works() -> Sequence[CheckResult]:
        over.append("second")
        return [success("here")]

    first, second = in_sequence(fails, works)
    found = await run_checks([Check("second", second), Check("first", first)])
    assert over == ["first", "second"]
    assert [(name, one.level) for name, one in found] == [("second", Level.OK), ("first", Level.FAILURE)]
