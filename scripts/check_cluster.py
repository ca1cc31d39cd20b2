"""Deploy the program to a Solana test cluster, use it with real node processes, and write a report.

    make test-cluster RPC=http://127.0.0.1:8899 [KEY=funded.json] [ARGS="--keep"]

It creates a mint, buys a training job, holds a conversation and has a cheater lose its deposit, through standard Solana
RPC alone. Afterwards it closes the program and returns the SOL to the payer. The exit code is 0 if all steps passed,
1 if one failed, and 2 for invalid arguments.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

import trio
from cluster_funds import end_contracts, lamports_of, signer, sweep
from cluster_steps import BUYER, NODES, ClusterRun

from cyxnode.cli.logs import configure_logs
from cyxnode.client.profile import load_key, make_key
from cyxnode.ledger.client.endpoint import redact_url
from cyxnode.ledger.client.http import open_http_rpc
from cyxnode.ledger.deployment.deploy import close_program
from cyxnode.ledger.deployment.founding import program_elf, read_config
from cyxnode.ledger.runtime.addresses import program_data_address
from cyxnode.protocol.errors import CyxError, LocalError, first_error
from cyxnode.protocol.units import base58, format_sol

MAINNET_GENESIS = "5eykt4UsFv8P8NJdTREpY1vzqKqZKvdpKuc147dw2N9d"
INHERITED_SETTINGS = ("CYXNODE_COMMITMENT", "CYXNODE_PRIORITY_FEE_MAX", "CYXNODE_RPC_RATE_LIMIT", "CYXNODE_UPNP")
USAGE = """test-cluster needs the URL of a Solana cluster whose faucet works:

    make test-cluster RPC=http://127.0.0.1:8899                 solana-test-validator, or cyxnode chain run
    make test-cluster RPC=https://api.devnet.solana.com         devnet
    make test-cluster RPC=URL KEY=~/.config/solana/id.json      pay with a funded key instead of the faucet
"""


@dataclass(frozen=True, slots=True)
class StepResult:
    """One row of the report."""

    name: str
    outcome: str
    seconds: float
    detail: str


def report_progress(line: str) -> None:
    """Print a line of progress on standard error."""
    print(line, file=sys.stderr, flush=True)


async def run_step(name: str, step: Callable[[], Awaitable[str]]) -> StepResult:
    """Run and time a step. Any exception becomes a failed result, because the SOL must be returned in any case."""
    report_progress(f"{name} ...")
    start_s = time.monotonic()
    try:
        detail = await step()
        outcome = "passed"
    except Exception as error:
        cause = first_error(error)
        outcome = "FAILED"
        detail = str(cause) if isinstance(cause, CyxError) else repr(cause)
    report_progress(f"{name}: {outcome}: {detail}")
    return StepResult(name, outcome, time.monotonic() - start_s, detail)


async def return_funds(run: ClusterRun) -> str:
    """Return the participants' SOL and the program's rent to the payer. Can be repeated after a failure."""
    payer = load_key(run.payer_file)
    program = signer(run.key("program")).pubkey()
    before = await lamports_of(run.rpc, payer.node_id)
    config = await read_config(run.rpc, program)
    if config is not None and await run.rpc.get_account(bytes(program_data_address(program))) is not None:
        keys = (payer, *(run.key(name) for name in (*NODES, BUYER)))
        await end_contracts(run.rpc, bytes(program), keys[:-1], keys[-1])
        async with trio.open_nursery() as nursery:
            for key in keys:
                nursery.start_soon(sweep, run.rpc, payer, bytes(program), config.mint, key)
    await close_program(run.rpc, signer(payer), program, program_elf())
    after = await lamports_of(run.rpc, payer.node_id)
    return f"{format_sol(max(0, after - before))} SOL went back to the payer, which holds {format_sol(after)} SOL"


async def run_steps(run: ClusterRun, results: list[StepResult]) -> None:
    """Run the steps in order until one fails. SIGINT and SIGTERM stop the running step and fail the run."""
    steps = {
        "Payer": run.fund_payer,
        "Deployment": run.deploy,
        "Nodes": run.start_nodes,
        "Paid training": run.train,
        "Conversation": run.converse,
        "Rejected cheat": run.cheat,
        "Notice": run.give_notice,
        "One draw": run.draw_once,
    }

    async def stop_at_signal(scope: trio.CancelScope) -> None:
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
            await anext(signals)
            report_progress("interrupted")
            scope.cancel()

    async with run.stack, trio.open_nursery() as nursery:
        nursery.start_soon(stop_at_signal, nursery.cancel_scope)
        for name, step in steps.items():
            results.append(await run_step(name, step))
            if results[-1].outcome != "passed":
                break
        nursery.cancel_scope.cancel()
    results += [StepResult(name, "not run", 0, "") for name in list(steps)[len(results) :]]


async def check(arguments: argparse.Namespace) -> int:
    """Run the test, write its report, and return the exit code."""
    folder: Path = arguments.folder
    async with open_http_rpc(arguments.rpc) as rpc:
        genesis = base58(await rpc.genesis_hash())
        if genesis == MAINNET_GENESIS:
            raise LocalError("this is mainnet, where a run costs real SOL", field="RPC", fix="use devnet or testnet")
        payer_file, home = prepare(folder, arguments.key, arguments.recover)
        run = ClusterRun(arguments.rpc, rpc, payer_file, home, AsyncExitStack(), report_progress)
        results = list[StepResult]()
        # The commands must use this run's keys and peers, whatever the user's own settings are.
        for name in [name for name in os.environ if name.startswith("CYXNODE_") and name not in INHERITED_SETTINGS]:
            del os.environ[name]
        os.environ.update(CYXNODE_RPC=arguments.rpc, CYXNODE_PROGRAM=base58(run.key("program").node_id))
        recover = f"make test-cluster RPC=URL KEY={payer_file} ARGS='--recover {home}'"
        report_progress(f"keys and logs are in {home}\nif this run is killed, get its SOL back with: {recover}")
        if not arguments.recover:
            await run_steps(run, results)
        if not arguments.keep:
            results.append(await run_step("SOL returned", lambda: return_funds(run)))
    text = report(arguments.rpc, genesis, home, results)
    await trio.Path(home / "report.md").write_text(text)
    if not arguments.recover:
        await trio.Path(folder / "report.md").write_text(text)
    print(text)
    report_progress(f"the report is in {home / 'report.md'}")
    return 0 if all(result.outcome == "passed" for result in results) else 1


def prepare(folder: Path, key: Path | None, recover: Path | None) -> tuple[Path, Path]:
    """Return the payer's key file and the run's home, creating them if necessary.

    The default payer is kept between runs, so that the rest of an airdrop is reused.
    """
    folder.mkdir(parents=True, exist_ok=True)
    payer_file = (key.expanduser() if key else folder / "payer.json").absolute()
    if key is None and not payer_file.exists():
        make_key(payer_file)
    load_key(payer_file)
    if recover is None:
        return payer_file, Path(tempfile.mkdtemp(prefix=time.strftime("run-%Y%m%d-%H%M%S-"), dir=folder)).absolute()
    if not (recover / "program" / "key.json").exists():
        raise LocalError(f"{recover} is not the folder of a run", field="recover", fix=f"name one of {folder}/run-*")
    return payer_file, recover.absolute()


def report(url: str, genesis: str, home: Path, results: list[StepResult]) -> str:
    """Return the report as Markdown."""
    passed = all(result.outcome == "passed" for result in results)
    lines = [
        f"# Cluster test: {'passed' if passed else 'FAILED'}",
        "",
        f"- RPC server: {redact_url(url)}",
        f"- Genesis hash: {genesis}",
        f"- Ended: {time.strftime('%Y-%m-%d %H:%M:%S UTC', time.gmtime())}",
        f"- Keys and logs: {home}",
        "",
        "| step | outcome | seconds | detail |",
        "|---|---|---|---|",
    ]
    for result in results:
        detail = " ".join(result.detail.replace("|", "/").split())
        lines.append(f"| {result.name} | {result.outcome} | {result.seconds:.0f} | {detail} |")
    return "\n".join(lines) + "\n"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rpc", default="", help="URL of the cluster's RPC server.")
    parser.add_argument("--key", type=Path, help="Key file that pays, in the format of solana-keygen.")
    parser.add_argument(
        "--folder", type=Path, default=Path("build/test-cluster"), help="Folder for keys, logs and the report."
    )
    ending = parser.add_mutually_exclusive_group()
    ending.add_argument("--keep", action="store_true", help="Leave the program and the participants' SOL in place.")
    ending.add_argument("--recover", type=Path, metavar="RUN", help="Only return the SOL of the run in this folder.")
    arguments = parser.parse_args()
    if not arguments.rpc:
        report_progress(USAGE)
        return 2
    configure_logs("error", "console")
    try:
        return trio.run(check, arguments)
    except CyxError as error:
        report_progress(f"error: {error}")
        return 2 if isinstance(error, LocalError) else 1


if __name__ == "__main__":
    sys.exit(main())
