"""`cyxnode chain deploy`: deploys the Solana program to a cluster, and resumes after an interruption."""

# ruff: noqa: RUF009 -- `setting` and `included` return dataclass fields

from __future__ import annotations

import json
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...client.profile import load_key, make_key
from ...common.options import Heading, included, options_from, setting, stacked
from ...protocol.errors import LocalError
from ...protocol.limits.shared import SLOT_MS, SLOT_MS_MIN
from ...protocol.units import NodeId, base58, parse_cyx, parse_id
from ..notices import warn
from ..options.paying import paying_options, send_policy
from ..options.settings import home_option, rpc_option
from .progress import UploadProgress
from .session import wait_for_finality

if TYPE_CHECKING:
    from ...ledger.deployment.network import DeploymentPlan, DeploymentResult, NetworkTerms

PROGRAM_KEY = "program.json"
DEFAULT_SUPPLY = "1000000"
DEPOSIT_DIVISOR_MAX = 255  # The Config account stores it in one byte.
_setting = partial(setting, env=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeployOptions:
    """The options of `cyxnode chain deploy`."""

    home: Path = included(home_option)
    rpc: str = included(stacked(rpc_option, paying_options))
    payer: Path = included(
        click.option(
            "--payer",
            required=True,
            type=click.Path(path_type=Path, dir_okay=False),
            help="Key file that pays for the deployment and is the upgrade authority.",
        )
    )
    program_key: Path | None = _setting(
        None,
        f"Key file for the program's address, created if missing (default: {PROGRAM_KEY} in --home).",
        type=click.Path(path_type=Path, dir_okay=False),
    )
    upgrade: bool = _setting(False, "Upgrade a deployed program, and settle an earlier release's contracts.")
    initialise: bool = _setting(
        False, "Create the network's Config account from the options below.", group=Heading.SETUP
    )
    mint: str | None = _setting(None, "Address of an existing CYX mint, in base58.", group=Heading.SETUP)
    create_mint: bool = _setting(
        False, "Create the CYX mint, with the payer as its mint authority. Implies --initialise.", group=Heading.SETUP
    )
    supply: str | None = _setting(
        None, f"CYX that --create-mint mints to the payer (default: {DEFAULT_SUPPLY}).", group=Heading.SETUP
    )
    treasury: str | None = _setting(
        None,
        "Treasury address in base58. It receives the protocol fee and cannot act as buyer, worker or juror.",
        group=Heading.SETUP,
    )
    place_stake: str = _setting(
        "100",
        "Stake that a juror locks, in CYX, for all its pools.",
        flag="--registration-stake",
        group=Heading.SETUP,
    )
    deposit_divisor: int | None = _setting(
        None,
        "A claim's deposit is its price divided by this number, plus four jurors' fees (default: 3).",
        type=click.IntRange(1, DEPOSIT_DIVISOR_MAX),
        group=Heading.SETUP,
    )
    wait: tuple[str, ...] = _setting(
        (),
        (
            "Set a deadline of the new network, in s, m, h or d; repeatable. Defaults: notice=10m judging=30m "
            "check-in=1h place-kept=3d."
        ),
        multiple=True,
        metavar="NAME=TIME",
        group=Heading.SETUP,
    )
    slot_ms: int | None = _setting(
        None,
        (
            "Slot time in milliseconds used to convert deadlines to slots. Lower it for a cluster that will get "
            "faster (default: measured)."
        ),
        type=click.IntRange(SLOT_MS_MIN, SLOT_MS),
        group=Heading.SETUP,
    )
    final: bool = _setting(False, "Permanently give up the upgrade authority after deploying.")
    yes: bool = _setting(False, "Do not ask for confirmation of --final.")
    as_json: bool = _setting(False, "Print one JSON object on standard output.", flag="--json")


@click.command(
    epilog="Unlike `network create --rpc`, this writes no invite. After --final, no bug in the program can be fixed. "
    "The treasury key then signs invites, and the network's fingerprint changes."
)
@options_from(DeployOptions, "options")
def deploy(options: DeployOptions) -> None:
    """Deploy the escrow program to a Solana cluster. Run it again to resume after an interruption."""
    from ...ledger.client.http import open_http_rpc
    from ...ledger.deployment.network import deploy_network
    from ...ledger.deployment.waits import measure_slot_ms

    plan = _make_plan(options)
    if plan.final and not options.yes:
        text = "--final: nobody will ever be able to fix or upgrade this program. Continue?"
        click.confirm(text, abort=True, err=True)

    async def run() -> tuple[DeploymentResult, int]:
        async with open_http_rpc(options.rpc, send_policy()) as client:
            result = await deploy_network(client, plan, progress=UploadProgress(), warn=warn)
            await wait_for_finality(client)
            return result, await measure_slot_ms(client, warn)

    summary = _deployment_json(plan, *trio.run(run))
    lines = [f"{name:21} {value}" for name, value in summary.items()]
    click.echo(json.dumps(summary) if options.as_json else "\n".join(lines))


def _make_plan(options: DeployOptions) -> DeploymentPlan:
    from solders.keypair import Keypair

    from ...ledger.deployment.founding import program_elf
    from ...ledger.deployment.network import DeploymentPlan

    payer = load_key(options.payer)
    path = options.program_key or options.home / PROGRAM_KEY
    terms = _network_terms(options)
    if options.upgrade and not path.exists():
        fix = "give --program-key the file that the program was deployed with"
        raise LocalError(f"{path} does not exist", field="program-key", fix=fix)
    program = load_key(path) if path.exists() else make_key(path)
    keys = Keypair.from_seed(payer.seed), Keypair.from_seed(program.seed)
    return DeploymentPlan(*keys, program_elf(), terms, upgrade=options.upgrade, final=options.final)


def _network_terms(options: DeployOptions) -> NetworkTerms | None:
    """Return the terms of the network to initialise, or None if the options ask for no new network."""
    from ...ledger.deployment.network import NetworkTerms
    from ...ledger.deployment.waits import parse_waits

    if options.create_mint and options.mint is not None:
        raise LocalError("names an existing mint", field="mint", fix="leave out either --mint or --create-mint")
    if options.supply is not None and not options.create_mint:
        raise LocalError("applies only to a new mint", field="supply", fix="add --create-mint, or leave it out")
    if not options.initialise and not options.create_mint:
        setup_options = {"wait": options.wait, "slot-ms": options.slot_ms, "deposit-divisor": options.deposit_divisor}
        for field, value in setup_options.items():
            if value:
                raise LocalError("applies only to a new network", field=field, fix="add --initialise, or leave it out")
        return None
    if options.mint is None and not options.create_mint:
        raise LocalError("is missing", field="mint", fix="name the CYX mint with --mint ADDRESS, or add --create-mint")
    if options.treasury is None:
        raise LocalError(
            "is missing", field="treasury", fix="give a key that is used for nothing else: --treasury ADDRESS"
        )
    return NetworkTerms(
        mint=None if options.mint is None else parse_id(options.mint, field="mint"),
        treasury=NodeId(parse_id(options.treasury, field="treasury")),
        place_stake=parse_cyx(options.place_stake, field="place-stake"),
        supply=parse_cyx(DEFAULT_SUPPLY if options.supply is None else options.supply, field="supply"),
        waits_s=parse_waits(options.wait, warn),
        slot_ms=options.slot_ms,
        deposit_divisor=options.deposit_divisor,
    )


def _deployment_json(plan: DeploymentPlan, result: DeploymentResult, slot_ms: int) -> dict[str, Any]:
    from ...ledger.deployment.waits import describe_waits

    initialised = "before" if result.config else "no"
    if result.initialised_now:
        initialised = "now"
    return {
        "program": str(plan.program.pubkey()),
        "verified_sha256": sha256(plan.elf).hexdigest(),
        "bytes": len(plan.elf),
        "transactions": result.transactions,
        "upgrade_authority": base58(result.upgrade_authority) if result.upgrade_authority else None,
        "initialised": initialised,
        "mint": base58(result.config.mint) if result.config else None,
        "mint_freeze_authority": base58(result.freeze_authority) if result.freeze_authority else None,
        "slot_ms": slot_ms,
        "waits": describe_waits(result.config.waits, slot_ms) if result.config else None,
    }
