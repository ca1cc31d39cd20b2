"""`cyxnode demo`: starts a complete network on this machine and runs one paid job on it.

The chain, the bootstrap node and the nodes are the ordinary commands, run as child processes, and this process is an
ordinary buyer. All children are stopped at the end, also after Ctrl-C.
"""

from __future__ import annotations

import shutil
import signal
import tempfile
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.local.network import NODES_MAX, balances, open_network
from ...client.network.display import MARKET
from ...common.extensions import required_part
from ...protocol.errors import LocalError
from ...protocol.units import base58
from ...scheduler.wire.supervision import plain_nursery
from ..options.endpoint import endpoint_option
from ..options.serving import interruptible
from .ending import keep_running, show_balances, show_checks
from .examples import example, example_order
from .extension import MODEL, InferenceDemo

if TYPE_CHECKING:
    from ...protocol.inference import InferTask
    from ...scheduler.buyer.request import JobRequest


@click.command()
@click.option("--nodes", default=5, show_default=True, type=click.IntRange(2, NODES_MAX), help="Staked nodes to start.")
@click.option("--keep", is_flag=True, help="Keep the network running until Ctrl-C, and print how to use it.")
@click.option(
    "--order",
    type=click.Path(path_type=Path, dir_okay=False),
    default=None,
    help="Job file (default: the digits example).",
)
@click.option("--infer", is_flag=True, help="Train a tiny language model, then run an inference job on it.")
@click.option("--prompt", default=None, help="Prompt for --infer. The model is trained on examples/tiny_lm.txt.")
@endpoint_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def demo(
    nodes: int, keep: bool, order: Path | None, infer: bool, prompt: str | None, endpoint: str | None, as_json: bool
) -> int:
    """Start a complete network on this machine and run one paid job on it."""
    if prompt is not None and not infer:
        raise LocalError("applies only with --infer", field="prompt", fix="add --infer")
    if order is not None and infer:
        raise LocalError(
            "cannot be combined with --infer, which trains its own model", field="order", fix="leave it out"
        )
    job = required_part(InferenceDemo).task(prompt) if infer else order or example_order()
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    home = Path(tempfile.mkdtemp(prefix="cyxnode-demo-"))
    try:
        return trio.run(interruptible, partial(_demo, home, nodes, keep, job, endpoint, as_json))
    finally:
        _clean_home(home)


def timed_printer() -> Callable[[str], None]:
    """Return a function that prints a line on standard error, prefixed with the seconds since this call."""
    start_time = time.monotonic()

    def report(line: str) -> None:
        click.echo(click.style(f"{time.monotonic() - start_time:7.2f} s", dim=True) + "  " + line, err=True)

    return report


def _clean_home(home: Path) -> None:
    """Delete everything in the demo's home except the results and receipts of its identities."""
    for folder in (*(path for path in home.iterdir() if path.is_dir() and path.name != "results"), home):
        for path in folder.iterdir():
            if not path.is_dir():
                path.unlink()
            elif folder != home and path.name != "results":
                shutil.rmtree(path, ignore_errors=True)
        for empty in (folder / "results", folder):
            with suppress(OSError):
                empty.rmdir()  # This fails, as intended, if the folder contains results.


async def _demo(home: Path, nodes: int, keep: bool, job: Path | InferTask, endpoint: str | None, as_json: bool) -> int:
    """Run `job`, which is a job file or an inference task, on a new network. Returns the exit code."""
    from rich.console import Console

    from ...client.compose import Endpoints, open_client
    from ...client.profile import identity
    from ...client.requester.session import JobSession
    from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
    from ...prepare.request import prepare_request
    from ..submit.placing import conclude
    from ..submit.render import JobView

    console = Console(stderr=True)
    report = timed_printer()
    view = JobView(console, MARKET)
    results = home / "results"
    order = job if isinstance(job, Path) else example("tiny_lm.py")
    training_requests: list[JobRequest] = []

    async def capture() -> None:
        # Never abandoned: a thread that is inside torch when Python exits aborts the process.
        training_requests.append(await trio.to_thread.run_sync(prepare_request, order))

    async with AsyncExitStack() as stack:
        async with plain_nursery() as nursery:
            nursery.start_soon(capture)  # Capture while the network starts, since both take seconds.
            network = await stack.enter_async_context(open_network(home, nodes, report, endpoint))
        if not network.sandboxed:
            report(click.style("no sandbox", fg="yellow") + ": bubblewrap is missing or may not be used here")
        key_pair, folder = identity(home, "requester", None)
        endpoints = Endpoints(network.rpc, LOCAL_PROGRAM_ID, network.bootstrap)
        async with open_client(key_pair, folder, endpoints, view.observe, faucet=True) as service, view.live_display():
            report(f"buyer      {base58(key_pair.node_id)}")
            request = (
                training_requests[0]
                if isinstance(job, Path)
                else await required_part(InferenceDemo).prepare(network, service, training_requests[0], job, report)
            )
            before = await balances(network, key_pair.node_id)
            async with plain_nursery() as nursery:
                session = JobSession(service, nursery, folder, view.observe)
                result = await session.result(await session.submit(request, results))
            after = await balances(network, key_pair.node_id)
        if result.receipt is not None:
            show_balances(console, before, after, result.receipt["timeline_ms"])
            show_checks(console, dict(result.receipt))
        code = conclude(result, view, as_json=as_json, balances_before=before, balances_after=after)
        if keep:
            command = (
                "train examples/digits.py" if isinstance(job, Path) else f"infer --model {MODEL} --prompt 'The lamp '"
            )
            await keep_running(console, network, f"cyxnode submit {command} --faucet")
    return code
