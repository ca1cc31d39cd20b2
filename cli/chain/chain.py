"""`cyxnode chain run | info | airdrop | deploy`."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import click
import trio

from ...client.profile import identity, program_id
from ...protocol.contract.accounts import Waits
from ...protocol.units import MicroCyx, base58, format_cyx, parse_id
from ..options.endpoint import endpoint_option
from ..options.paying import paying_options, send_policy
from ..options.serving import ready_options, run_until_stopped, say_ready
from ..options.settings import CHAIN_PORT, chain_options, cyx_option, home_option, key_options, rpc_option
from .deploy import deploy
from .session import wait_for_finality

QUICK = Waits(work_grace=25, verdict=150, objection=300, redraw=25, check_in=4_500, place_kept=150)
"""Twelve hours are one minute."""


@click.group()
def chain() -> None:
    """Run or use a local Solana chain with the program."""


chain.add_command(deploy)


@chain.command("run")
@home_option
@click.option("--host", default="127.0.0.1", show_default=True, help="Loopback address to listen on.")
@click.option(
    "--port",
    default=CHAIN_PORT,
    show_default=True,
    type=click.IntRange(0, 65535),
    help="0 takes any free one; the next port serves websockets.",
)
@click.option("--in-memory", is_flag=True, help="Forget everything at the end.")
@click.option("--quick", is_flag=True, help="A new chain whose days are minutes, to see every ending of a contract.")
@click.option("--bare", is_flag=True, help="Leave the program out, for `cyxnode chain deploy`.")
@endpoint_option
@click.option("--seed", default=0, show_default=True, help="Seed of the faults that --endpoint adds.")
@ready_options
def run_chain(
    home: Path,
    host: str,
    port: int,
    in_memory: bool,
    quick: bool,
    bare: bool,
    endpoint: str | None,
    seed: int,
    as_json: bool,
    until_stdin_closes: bool,
) -> None:
    """Serve a local chain: LiteSVM behind Solana's JSON-RPC, with the program, CYX and a faucet."""
    from ...ledger.contracts.layout import LOCAL_PROGRAM_ID
    from ...ledger.endpoint.behavior import parse_behavior
    from ...ledger.local_chain import serve_chain
    from ...ledger.runtime.addresses import LOCAL_MINT

    behavior = None if endpoint is None else parse_behavior(endpoint)

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            data_dir = None if in_memory else home
            serving = partial(
                serve_chain,
                host,
                port,
                data_dir,
                bare=bare,
                waits=QUICK if quick else None,
                behavior=behavior,
                seed=seed,
            )
            url = await nursery.start(serving)
            program, mint = base58(LOCAL_PROGRAM_ID), base58(LOCAL_MINT)
            say_ready(
                as_json,
                f"chain ready at {url}\n  program {'none' if bare else program}\n  CYX mint {mint}",
                url=url,
                program=None if bare else program,
                mint=mint,
            )

    run_until_stopped(serve, until_stdin_closes=until_stdin_closes)


@chain.command("info")
@chain_options
@click.option("--json", "as_json", is_flag=True)
def chain_info(rpc: str, program: str | None, as_json: bool) -> None:
    """What the chain says of itself: slot, program, terms, jurors."""
    from ...ledger.client.endpoint import redact_url
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.deployment.waits import describe_waits
    from ...protocol.contract.statements import pool_id
    from ...protocol.envelope.identity import KeyPair

    async def read() -> dict[str, object]:
        async with open_http_rpc(rpc, send_policy()) as client:
            reader = LedgerClient(client, KeyPair.generate(), program_id(program))
            config, slot, roll = await reader.config(), await reader.slot(), await reader.roll(pool_id("float32"))
            return {
                "rpc": redact_url(rpc),
                "slot": slot,
                "slot_ms": reader.slot_ms,
                "genesis": base58(config.genesis),
                "program": base58(reader.program),
                "mint": base58(config.mint),
                "treasury": base58(config.treasury),
                "place_stake_cyx": format_cyx(config.place_stake),
                "verdict_slots": config.waits.verdict,
                "waits": describe_waits(config.waits, reader.slot_ms),
                "jurors": sum(place.until >= slot and place.memory_mb > 0 for place in roll.places),
            }

    facts = trio.run(read)
    click.echo(json.dumps(facts) if as_json else "\n".join(f"{name:20} {value}" for name, value in facts.items()))


@chain.command("airdrop")
@home_option
@key_options("requester")
@rpc_option
@paying_options
@click.option("--to", default=None, help="Address in base58 (default: the identity's own).")
@cyx_option("--cyx", "200", "Tokens to ask for.")
@click.option("--sol", default=1, show_default=True, type=click.IntRange(0, 1000), help="SOL to ask for.")
def airdrop(home: Path, name: str, key: Path | None, rpc: str, to: str | None, cyx: MicroCyx, sol: int) -> None:
    """Play money from the local chain's faucet."""
    from ...ledger.client.http import open_http_rpc
    from ...ledger.wallet.faucet import request_airdrop, request_tokens

    address = parse_id(to, field="to") if to else identity(home, name, key)[0].node_id

    async def ask() -> None:
        async with open_http_rpc(rpc, send_policy()) as client:
            if sol:
                await request_airdrop(client, address, sol * 1_000_000_000)
            if cyx:
                await request_tokens(client, address, cyx)
            await wait_for_finality(client)

    trio.run(ask)
    click.echo(f"{sol} SOL and {format_cyx(cyx)} CYX to {base58(address)}")
