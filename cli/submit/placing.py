"""One order from its price to its receipt, as every `submit` shows it."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...client.text import plain_lines
from ...protocol.errors import LocalError
from ...protocol.units import format_cyx
from .options import SubmitOptions
from .prices import limits_text, live_prices, price_text, say_estimate

if TYPE_CHECKING:
    from ...scheduler.job.wish import JobResult, Wish
    from ...scheduler.requester import BuyerService
    from .render import JobView

    MakeWish = Callable[[BuyerService], Awaitable[Wish]]
    Measure = Callable[[bytes | memoryview], Mapping[str, float]]

WITHOUT_RESULT = 7


def place(
    options: SubmitOptions,
    make_wish: MakeWish,
    measure: Measure | None = None,
    file: Path | None = None,
    *,
    adapter: str = "",
    instead: Callable[[str], MakeWish | None] | None = None,
) -> int:
    """Submit what `make_wish` asks for, on the network that the options lead to; returns the exit code. `measure` finds
    further held-out metrics of the result; predictions also go to `file`, and a fine-tuning to the folder that
    `adapter` plans. Given why a job brought nothing, `instead` may name another one to submit."""
    from rich.console import Console

    from ...client.profile import identity_folder
    from ...client.requester.locations import stored_location
    from ...client.requester.orders import limited
    from ...client.requester.results import check_room, saver
    from ...scheduler.job.spending import check_max_cost
    from .cancelling import cancelling
    from .render import JobView

    opened, results = options.client()
    location = stored_location(results, identity_folder(options.profile.home, options.profile.name))
    console = Console(stderr=True)
    view = JobView(console)

    async def work() -> JobResult | None:
        async with view.shown(), opened(view.observe) as service:
            wish = limited(await make_wish(service), options.max_cost)
            wish = replace(wish, replace_after_s=options.replace_after or 0)
            view.units = {"train": "steps", "predict": "batches"}.get(wish.kind, view.units)
            for folder in (results, *([file.parent] if file is not None else [])):
                check_room(folder, wish.state_bytes)
            prices = await live_prices(service, wish)
            quoted, starts_in_s = service.quoted(wish), service.starts_in_s(wish)
            console.print(price_text(prices, quoted, starts_in_s, service.shortfall(wish)), highlight=False)
            if prices[1] and options.estimate:
                console.print(limits_text(prices, quoted), highlight=False)
            if 0 < wish.budget < prices[0]:
                console.print(f"the budget is below the lowest price: {format_cyx(wish.budget)} CYX", highlight=False)
            if options.estimate:
                check_max_cost(quoted, max(1, prices[0]))
                say_estimate(prices, quoted, starts_in_s, as_json=options.as_json)
                return None
            async with cancelling(service.cancel, console):
                with service.running(saver(results)) as run:
                    return await run.run(await service.priced(wish), location, detach=options.detach)

    result = trio.run(work)
    if result is None:
        return 0
    if instead is not None and result.result is None and (other := instead(result.reason)) is not None:
        return place(options, other, measure, file, adapter=adapter)
    if measure is not None and result.result is not None:
        view.validation = {**view.validation, **measure(result.result)}
    return conclude(result, results, view, as_json=options.as_json, file=file, adapter=adapter, pin=options.pin)


def conclude(
    result: JobResult,
    folder: Path,
    view: JobView,
    *,
    as_json: bool,
    file: Path | None = None,
    adapter: str = "",
    pin: bool = False,
    **more: Any,
) -> int:
    """Save what came, and show the end; returns the exit code. See `place`. `more` goes into the JSON."""
    from ...client.requester.pinning import pin_result
    from ...client.requester.results import replies_of, save_result, summary
    from ...scheduler.chronicle.phases import FINAL, JobPhase
    from .render import last_lines, show_waterfall

    files = save_result(result, folder)
    if file is not None and "outputs" in files:
        from .outputs import write_outputs

        write_outputs(Path(files["outputs"]), file)
        files["outputs"] = str(file)
    if adapter and result.result is not None:
        from ...client.requester.adapter import export_adapter

        files["adapter"] = more["adapter"] = str(export_adapter(adapter, result.name, folder, result.result))
    unpinned = None
    if pin and result.result is not None:
        try:
            files["pinned"] = more["pinned"] = pin_result(result.name, result.result)
        except LocalError as error:  # the job is paid, so its summary comes first
            unpinned = error
    if as_json:
        click.echo(json.dumps(summary(result, files, view.validation) | more))
    else:
        if result.receipt:
            show_waterfall(view.console, result.receipt["timeline_ms"])
        for reply in replies_of(result):
            click.echo(plain_lines(reply["text"]).rstrip("\n") + "\n")
        click.echo("\n".join(last_lines(result, files, view.validation)))
    if unpinned is not None:
        raise unpinned
    if result.phase not in FINAL:  # detached
        return 0
    return 0 if result.result is not None and result.phase is not JobPhase.FAILED else WITHOUT_RESULT
