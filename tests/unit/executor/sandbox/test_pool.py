"""How long a pool keeps its warm process."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from cyxnode.executor.limits import WARM_IDLE_MAX_S
from cyxnode.executor.sandbox.pool import Pool


@pytest.mark.parametrize("within_s", [0, 600])
async def test_the_idle_time_begins_when_no_more_work_is_expected(autojump_clock, within_s):
    pipe = AsyncMock(alive=True)
    async with trio.open_nursery() as nursery:
        pool = Pool(nursery, None, pipe, SimpleNamespace(description={}, forks=False), holders=0)
        await trio.sleep(10)
        pool.prepare(within_s)
        pool.prepare()
    pipe.close.assert_awaited_once()
    assert trio.current_time() == 10 + within_s + WARM_IDLE_MAX_S
