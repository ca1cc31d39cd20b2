"""The `cyxnode chain` group, with its commands `run`, `info` and `airdrop`."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import click
import trio

from ...client.profile import identity
from ...common.files import make_home
from ...protocol.contract.accounts import Waits
from ...protocol.errors import file_errors
from ...protocol.limits.shared import SLOT_MS
from ...protocol.units import MicroCyx, base58, format_cyx, parse_id
from ..options.endpoint import endpoint_option
from ..options.paying import paying_options, send_policy
from ..options.serving import print_ready, ready_options, run_with_graceful_stop
from ..options.settings import CHAIN_PORT, chain_options, cyx_option, home_option, key_options, rpc_option
from .deploy import deploy
from .session import open_wallet, wait_for_finality

QUICK = Waits(notice=25, judging=150, check_in=4_500, place_kept=150)
"""The deadlines of --quick, in slots: a notice takes ten seconds, and verification one minute."""


@click.group()
def chain() -> None:
    """Run a local Solana chain, or inspect a cluster and deploy the escrow program."""


chain.add_command(deploy)


@chain.command("run")
@home_option
@click.option("--host", default="127.0.0.1", show_default=True, help="Loopback address to listen on.")
@click.option(
    "--port",
    default=CHAIN_PORT,
    show_default=True,
    type=click.IntRange(0, 65535),
    help="RPC port; 0 picks a free one. WebSockets use the next port.",
)
@click.option("--in-memory", is_flag=True, help="Keep the chain in memory only.")
@click.option(
    "--quick",
    is_flag=True,
    help="Create a chain with short deadlines (a notice takes 10 s), to test timeouts and refunds.",
)
@click.option("--short-registrations", is_flag=True, hidden=True)  # for a local network without a minimum jury
@click.option("--bare", is_flag=True, help="Start without the escrow program, to test `cyxnode chain deploy`.")
@endpoint_option
@click.option("--seed", default=0, show_default=True, help="Random seed for the faults that --endpoint injects.")
@ready_options
def run_chain(
    home: Path,
    host: str,
    port: int,
    in_memory: bool,
    quick: bool,
    short_registrations: bool,
    bare: bool,
    endpoint: str | None,
    seed: int,
    as_json: bool,
    until_stdin_closes: bool,
) -> None:
    """Run a local Solana chain (LiteSVM behind JSON-RPC) with the escrow program, the CYX token and a faucet."""
    from ...ledger.contracts.layout import FIRST_LOCAL_PROGRAM_ID, LOCAL_PROGRAM_ID
    from ...ledger.endpoint.behavior import parse_behavior
    from ...ledger.local_chain import serve_chain
    from ...ledger.runtime.addresses import LOCAL_MINT

    waits = None
    if short_registrations:
        from ...ledger.private.chain import REGISTRATION_S

        waits = Waits(check_in=1_000 * REGISTRATION_S // SLOT_MS)
    behavior = None if endpoint is None else parse_behavior(endpoint)
    # A chain keeps the program address that it was created with. --program accepts both addresses.
    addresses = [LOCAL_PROGRAM_ID]

    if not in_memory:
        with file_errors(home, field="home", fix="choose a writable --home"):
            make_home(home)

    async def serve(_: trio.Event) -> None:
        async with trio.open_nursery() as nursery:
            data_dir = None if in_memory else home
            start_server = partial(
                serve_chain,
                host,
                port,
                data_dir,
                bare=bare,
                waits=QUICK if quick else waits,
                behavior=behavior,
                seed=seed,
                on_first_program=lambda: addresses.insert(0, FIRST_LOCAL_PROGRAM_ID),
            )
            url = await nursery.start(start_server)
            program = base58(addresses[0])
            mint = base58(LOCAL_MINT)
            extra_fields = {"deployed_at": base58(LOCAL_PROGRAM_ID)} if addresses[1:] else {}
            print_ready(
                as_json,
                f"chain ready at {url}\n  program {'none' if bare else program}\n  CYX mint {mint}",
                url=url,
                program=None if bare else program,
                mint=mint,
                **extra_fields,
            )

    run_with_graceful_stop(serve, until_stdin_closes=until_stdin_closes, stop_timeout_s=0)


@chain.command("info")
@home_option
@chain_options
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def chain_info(home: Path, rpc: str, program: str | None, as_json: bool) -> None:
    """Show the chain's slot, the escrow program's settings and the number of registered jurors."""
    from ...ledger.client.endpoint import redact_url
    from ...ledger.deployment.waits import describe_waits
    from ...protocol.envelope.identity import KeyPair
    from ...protocol.pool_ids import pool_id

    async def read() -> dict[str, object]:
        async with open_wallet(rpc, program, KeyPair.generate()) as wallet:
            reader = wallet.ledger
            config = await reader.config()
            slot = await reader.slot()
            registry = await reader.roll(pool_id("float32"))
            if not wallet.rpc.slot_ms_measured:
                click.echo("the cluster reports no slot time yet, so slot_ms and waits are assumed", err=True)
            return {
                "rpc": redact_url(rpc),
                "slot": slot,
                "slot_ms": reader.slot_ms,
                "genesis": base58(config.genesis),
                "program": base58(reader.program),
                "mint": base58(config.mint),
                "treasury": base58(config.treasury),
                "registration_stake_cyx": format_cyx(config.place_stake),
                "deposit_divisor": config.deposit_divisor,
                "verdict_slots": config.former_verdict_slots,
                "waits": describe_waits(config.waits, reader.slot_ms),
                "jurors": sum(
                    registration.until >= slot and registration.memory_mb > 0 for registration in registry.places
                ),
            }

    info = trio.run(read)
    # `verdict_slots` is stored on every chain, and no longer has an effect.
    lines = [f"{name:20} {value}" for name, value in info.items() if name != "verdict_slots"]
    click.echo(json.dumps(info) if as_json else "\n".join(lines))


@chain.command("airdrop")
@home_option
@key_options("requester")
@rpc_option
@paying_options
@click.option("--to", default=None, help="Recipient's address in base58 (default: this identity).")
@cyx_option("--cyx", "200", "CYX to request.")
@click.option("--sol", default=1, show_default=True, type=click.IntRange(0, 1000), help="SOL to request.")
def airdrop(home: Path, name: str, key: Path | None, rpc: str, to: str | None, cyx: MicroCyx, sol: int) -> None:
    """Request test CYX and SOL from the local chain's faucet."""
    from ...ledger.client.http import open_http_rpc
    from ...ledger.wallet.faucet import request_airdrop, request_tokens

    address = parse_id(to, field="to") if to else identity(home, name, key)[0].node_id

    async def request_funds() -> None:
        async with open_http_rpc(rpc, send_policy()) as client:
            if sol:
                await request_airdrop(client, address, sol * 1_000_000_000)
            if cyx:
                await request_tokens(client, address, cyx)
            await wait_for_finality(client)

    trio.run(request_funds)
    click.echo(f"{sol} SOL and {format_cyx(cyx)} CYX to {base58(address)}")
