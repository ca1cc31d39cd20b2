"""Takes up a job that was detached or broken off, for `job result` and `job cancel`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import trio

from ...client.profile import Profile, program_id
from ...client.seeds import SeedSources, seeds
from ..options.paying import send_policy

if TYPE_CHECKING:
    from ...scheduler.chronicle.chronicle import Chronicle
    from ...scheduler.job.wish import JobResult


def resume_job(
    profile: Profile, bootstrap: SeedSources, told: Chronicle, results: Path, *, cancel: bool = False
) -> JobResult:
    """Follow it to its end, and show that on the terminal. Ctrl-C leaves the job running."""
    from rich.console import Console

    from ...client.compose import Place, open_client
    from ...client.requester.results import saver
    from ..submit.render import JobView

    pair, folder = profile.identity()
    program = told.jobs[-1].program if profile.program is None else program_id(profile.program)
    place = Place(profile.rpc, program, seeds(profile.home, bootstrap, folder), policy=send_policy())
    view = JobView(Console(stderr=True))

    async def work() -> JobResult:
        async with view.shown(), open_client(pair, folder, place, view.observe) as service:
            with service.running(saver(results)) as run:
                if cancel:
                    await run.cancel()
                return await run.resume(told)

    return trio.run(work)
