"""The `sweep` function, which trains one run for each combination of several settings."""

from __future__ import annotations

from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...common.screen import print_notes, progress_bar, showing_phases
from ...prepare.datasets.homes import datasets_in
from ...prepare.spec import FinetuneSpec, JobSpec, TrainSpec
from ...prepare.spec.grid import combinations
from ...protocol.errors import ExecutionFailed, LocalError
from ..network.display import Display
from ..requester.client import Client, check_reachable, connected, home_of, identity_of, in_session
from ..requester.pinning import check_pin
from ..requester.session import JobSession
from ..requester.stored_limits import spec_with_stored_limits
from ..runs.plan import RunPlan
from ..runs.several import JobsProgress
from ..runs.sweep_driver import SweepDriver
from ..runs.sweep_table import Sweep
from .preflight import check_data, with_run_adapters
from .sweep_plans import check_sweep, sweep_plans

if TYPE_CHECKING:
    from torch import nn


def sweep(model: nn.Module | str | PathLike[str], data: Any, *, client: Client | None = None, **settings: Any) -> Sweep:
    """Train one run for each combination of the settings that are given as lists, and return them, the best first.

    It takes the arguments of `finetune` with a model's name or folder, and those of `train` with a module. Any training
    or LoRA setting that takes one number or one choice may be a list, as in `learning_rate=[1e-4, 3e-4]`. The runs go
    to all free nodes at once. They are ranked by their validation loss, so they need a `validation` set.

    `run_name` names the sweep, and its runs are NAME-1, NAME-2 and so on. Each gets a folder of that name in `output`.
    `max_cost` and `budget` hold for all runs together. Ctrl-C cancels all runs, and a second one detaches from them.

    A run that fails does not stop the others. Raises LocalError for invalid input, and ExecutionFailed if all fail.
    """
    kind = FinetuneSpec if isinstance(model, str | PathLike) else TrainSpec
    grid = combinations(kind, settings)
    if len(grid) < 2:
        raise LocalError("no setting has several values", field="sweep", fix="give one as a list, such as seed=[0, 1]")
    spec: JobSpec
    keywords = {"model": model, "data": data, **settings, **grid[0]}
    spec, objects = kind.from_keywords(keywords | with_run_adapters(keywords, identity_of(client)))
    for swept in grid:
        spec.updated(swept)
    network = client or Client()
    identity = network.account.folder
    with showing_phases(), datasets_in(home_of(network)):
        spec = spec_with_stored_limits(home_of(network), spec)
        check_data(data)
        check_pin(bool(spec.pin))
        check_sweep(spec, spec.terms().name, len(grid), identity)
        check_reachable(network)
        plans = sweep_plans(spec, grid, identity=identity, objects=objects, client=network)
        with connected(network), progress_bar("sweep") as show:
            result = _run(network, spec, plans, JobsProgress(Display.of_home(identity.parent), show))
    if all(run.outcome in ("failed", "unsold") for run in result.runs):
        raise ExecutionFailed(f"all runs of {result.name} have failed; {result.runs[0].name}: {result.runs[0].reason}")
    return result


def _run(client: Client, spec: JobSpec, plans: list[RunPlan], progress: JobsProgress) -> Sweep:
    drivers = list[SweepDriver]()
    output = Path(spec.output).expanduser() if spec.output else None

    async def start(session: JobSession) -> Sweep:
        drivers.append(driver := SweepDriver(session, report=progress.write))
        async with progress.showing(session, driver.job_logs):
            return await driver.start(plans, spec.terms().name, output=output, pin=bool(spec.pin))

    async def cancel(session: JobSession) -> Sweep:
        async with progress.showing(session, drivers[0].job_logs):
            await drivers[0].cancel()
            return await drivers[0].follow()

    try:
        return in_session(client, start)
    except KeyboardInterrupt:
        if not (drivers and drivers[0].name):
            raise
        print_notes(["cancelling: completed work is paid; press Ctrl-C again to detach from the runs"])
        return in_session(client, cancel)
