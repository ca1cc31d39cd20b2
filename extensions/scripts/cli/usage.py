"""Shows a running script's CPU, RAM, GPU and VRAM in `job status` and `job watch`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import asdict

import click
import trio

from ....cli.job.detached import WORKER_ASKED_S
from ....cli.job.extension import LiveFacts
from ....cli.job.wire import open_wire
from ....client.account import Account
from ....client.limits import USAGE_SHOWN_S
from ....client.requester.script_results import StoredScript
from ....client.requester.script_views import GpuUsage, JobUsage
from ....common.text import plain, size_text
from ....protocol.errors import CyxError, RemoteError, TransientError
from ..buyer.watching import read_usage


def current_usage(account: Callable[[], Account], script: StoredScript) -> LiveFacts:
    """Ask a script's worker once. A failure is a warning, since the rest of the job's status is known."""

    async def ask() -> JobUsage | None:
        with trio.fail_after(WORKER_ASKED_S):
            async with open_wire(account()) as wire:
                return await read_usage(wire, script)

    try:
        return usage_facts(trio.run(ask))
    except (CyxError, trio.TooSlowError) as error:
        click.echo(f"warning: the script's CPU and RAM are unknown: {plain(str(error)) or 'no answer'}", err=True)
        return usage_facts(None)


async def follow_usage(account: Account, script: StoredScript, show: Callable[[LiveFacts], None]) -> None:
    """Show a script's usage whenever it runs, until cancelled. The caller reports a worker that does not answer."""
    while True:
        with suppress(CyxError):
            async with open_wire(account) as wire:
                while True:
                    with suppress(RemoteError, TransientError):
                        if (usage := await read_usage(wire, script)) is not None:
                            show(usage_facts(usage))
                    await trio.sleep(USAGE_SHOWN_S)
        await trio.sleep(USAGE_SHOWN_S)


def usage_facts(usage: JobUsage | None) -> LiveFacts:
    if usage is None:
        return LiveFacts([], {"usage": None})
    rows = [
        ("CPU", f"{usage.cpu_cores_used:.1f} of {usage.cpu_cores} core{'s' * (usage.cpu_cores != 1)}"),
        ("RAM", _share_text(usage.ram_bytes, usage.ram_limit_bytes)),
    ]
    for index, gpu in enumerate(usage.gpus):
        rows += _gpu_rows(gpu, f" {index}" if len(usage.gpus) > 1 else "")
    return LiveFacts(rows, {"usage": asdict(usage)})


def _gpu_rows(gpu: GpuUsage, suffix: str) -> list[tuple[str, str]]:
    load = "not reported" if gpu.utilization is None else f"{gpu.utilization:.0%}"
    return [
        (f"GPU{suffix}", f"{load} ({gpu.name})"),
        (f"VRAM{suffix}", _share_text(gpu.vram_bytes, gpu.vram_total_bytes)),
    ]


def _share_text(used_bytes: int | None, total_bytes: int | None) -> str:
    if used_bytes is None or total_bytes is None:
        return "not reported"
    return f"{size_text(used_bytes)} of {size_text(total_bytes)}"
