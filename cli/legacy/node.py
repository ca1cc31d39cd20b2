"""The flags and defaults of `run`, and its `execution_class`. `up` reads the same table of `config.toml`."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from urllib.parse import urlsplit

import click
import trio

from ...client.network.funding import FAUCET_MICRO_CYX
from ...client.profile import Profile, identity_folder
from ...client.programs import ProgramFiles
from ...node.legacy import node_choices
from ...node.legacy.wallet import node_json
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.contract.statements import FLOAT32
from ...protocol.errors import CyxError, LocalError
from ...protocol.stored import FIRST_RELEASE
from ...protocol.units import format_cyx
from ..chain.session import open_wallet
from .extending import Callback, Json, add_former_name, add_keys, add_option, is_given, note, profile_of, warn, wrap

LOOK_S = 5.0  # for the chain to answer; the node itself then reports what is wrong with it
SIMULATED_UNIT_S = 0.01


def extend_up(command: click.Command) -> None:
    add_former_name(command, "judge_only", "--verify-only")
    wrap(command, _refuse_if_leaving)


def extend_run(command: click.Command) -> None:
    add_option(command, "--simulated-runner", default=None)
    add_keys(command, lambda printed: {"execution_class": printed["pools"][0]} if printed.get("pools") else {})
    wrap(command, _run)
    extend_up(command)


def _refuse_if_leaving(proceed: Callback, **parameters: Any) -> Any:
    profile = profile_of(parameters)
    has_choices = (profile.home / node_choices.FOLDER).exists()  # otherwise no key is read or made here
    if has_choices and node_choices.read_choices(profile.home, profile.identity()[0].node_id).unbonding_at_s:
        raise _has_left(profile)
    return proceed(**parameters)


def _has_left(profile: Profile) -> LocalError:
    fix = f"come back with `cyxnode wallet stake 0 --reactivate --name {profile.name}`"
    return LocalError("this node has left with `wallet unstake`", field="stake", fix=fix)


def _run(proceed: Callback, simulated_runner: str | None, **parameters: Any) -> Any:
    if simulated_runner is not None:
        warn("--simulated-runner: the node simulates its work, but the name of its class has no effect")
        parameters["simulated"] = parameters["simulated"] or SIMULATED_UNIT_S
    profile = profile_of(parameters)
    is_local = profile.program is None and urlsplit(profile.rpc).hostname in ("127.0.0.1", "localhost", "::1")
    open_names = {name for name in (("stake", "min_jurors") if is_local else ("stake",)) if not is_given(name)}
    if open_names and not _is_in_use(profile):
        parameters |= trio.run(_former_defaults, profile, parameters, open_names)
    return proceed(**parameters)


def _is_in_use(profile: Profile) -> bool:
    folder = identity_folder(profile.home, profile.name)
    return folder.exists() and ProgramFiles(folder).host_lock.held_by_another()


async def _former_defaults(profile: Profile, given: Json, open_names: set[str]) -> Json:
    """Release 0.1.0 sold work with four nodes, and any model, for a stake of 100 CYX. The options that nobody has set
    are changed only where the node could not start otherwise, or would find no work on a local chain."""
    changes: Json = {}
    node = None
    with trio.move_on_after(LOOK_S), suppress(CyxError):
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            ledger = wallet.ledger
            unit = (await ledger.config()).place_stake
            (held, purse) = await wallet.balances(wallet.address)
            if purse is not None:
                node = await node_json(wallet.rpc, await ledger.config(), purse, profile.home)
            owned = held.micro_cyx + (purse.balance + purse.stake if purse else 0)
            if given["faucet"] and purse is None and owned < FAUCET_MICRO_CYX // 2:
                owned += FAUCET_MICRO_CYX
            starts = 0 < unit <= owned and (node is None or node["standing"] != "withdrawable")
            if starts and "stake" in open_names and owned < given["stake"]:
                changes["stake"] = stake = owned // unit * unit
                can = "verifies jobs but cannot sell" if stake == unit else "verifies fewer kinds of jobs"
                note(f"without --stake the node stakes what it can afford, {format_cyx(stake)} CYX: it {can}")
            if starts and "min_jurors" in open_names and len((await ledger.roll(FLOAT32)).places) < given["min_jurors"]:
                changes["min_jurors"] = JURORS_MIN
                note(f"on this small local chain the node bids with {JURORS_MIN} jurors, as in release {FIRST_RELEASE}")
    if node is not None and node["standing"] == "withdrawable":  # it left before its chain was migrated
        raise _has_left(profile)
    return changes
