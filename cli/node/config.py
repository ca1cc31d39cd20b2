"""Every option of `cyxnode run`, `cyxnode up` and `cyxnode bootstrap run`, each declared once.

To add an option, add a field here and read it where it is used. A field that has a namesake in
`scheduler.node.NodeSettings` reaches the scheduler by itself.
"""

# ruff: noqa: RUF009 -- `setting` and `included` return dataclass fields

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...executor.cluster.address import checked_ray_address
from ...executor.limits import SLOT_THREADS_MAX
from ...p2p.door.deny_list import DenyList
from ...protocol.contract.footprint import mbit_text
from ...protocol.errors import LocalError
from ...protocol.limits.trade import ROLL_LEAST, UPLINK_DEFAULT_BYTES_PER_S
from ...protocol.units import MicroCyx, parse_cyx
from ..options.declare import included, section, setting
from ..options.seeding import IN_HOME, seed_options
from ..options.serving import json_option, listen_option, parse_listen, until_stdin_closes_option
from ..options.settings import BOOTSTRAP_PORT, profile_options
from .owner.config import OwnerConfig
from .uplink import checked_uplink

if TYPE_CHECKING:
    from ...executor.device.determinism import DeviceChoice, Instructions
    from ...executor.worker.sandbox import SandboxChoice


REGION_MAX_CHARS = 64  # peers refuse a message with a longer one


def _checked_region(text: str) -> str:
    if len(text) > REGION_MAX_CHARS:
        raise LocalError(f"has {len(text)} characters", field="region", fix=f"use at most {REGION_MAX_CHARS}")
    return text


def _unless_default(ctx: click.Context, option: click.Parameter, value: int) -> int | None:
    """None where the user chose nothing, so that another option may decide."""
    return None if ctx.get_parameter_source(option.name or "") is click.core.ParameterSource.DEFAULT else value


@dataclass(frozen=True, slots=True, kw_only=True)
class BootstrapConfig:
    """The options of a bootstrap node. Every node has them too."""

    profile: Profile = included(profile_options("bootstrap"))
    bootstrap: SeedSources = included(seed_options("; these are other bootstrap nodes", environment=False))
    listen: tuple[str, int] = included(listen_option(f"127.0.0.1:{BOOTSTRAP_PORT}", "Address for peers.", env=True))
    deny_list: DenyList | None = setting(
        None,
        "File of peer IDs to refuse, one per line. It is reloaded when it changes.",
        type=click.Path(path_type=Path, dir_okay=False),
        parse=DenyList,
    )
    mdns: bool | None = setting(
        None,
        "Find peers on the LAN by mDNS (default: on if --listen has only private, non-loopback addresses).",
        flag="--mdns/--no-mdns",
    )
    metrics: tuple[str, int] | None = setting(
        None,
        "Loopback address for /metrics, /health, /ready and a node's dashboard (default for a node: a free port).",
        metavar="HOST:PORT",
        parse=lambda text: parse_listen(text, "metrics") if text else None,
    )
    as_json: bool = included(json_option)
    until_stdin_closes: bool = included(until_stdin_closes_option)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig(BootstrapConfig):
    """The options of a node that sells compute and verifies the work of others."""

    profile: Profile = included(profile_options("node"))
    bootstrap: SeedSources = included(seed_options(IN_HOME))
    listen: tuple[str, int] = included(
        listen_option("127.0.0.1:0", "Address for peers; port 0 picks a free port.", env=True)
    )

    # Market
    rate: MicroCyx = setting(
        "0.02",
        "Price per second of work on one slot. Without it, `up` proposes one.",
        metavar="CYX",
        parse=partial(parse_cyx, field="rate"),
    )
    stake: MicroCyx = setting(
        "300",
        "Amount to stake. Each juror registration (float32, bf16, large jobs, each model) locks 100; "
        "the rest, at least 100, is collateral for the node's own jobs.",
        metavar="CYX",
        parse=partial(parse_cyx, field="stake"),
    )
    region: str = setting("", "Region to state in bids.", parse=_checked_region)
    uplink: float | None = setting(
        None,
        "Upload speed in Mbit/s. The node declines jobs whose checkpoints it could not send to jurors in time. "
        f"Default: {mbit_text(UPLINK_DEFAULT_BYTES_PER_S)}, or more if the whole network is on this machine.",
        metavar="MBIT",
        type=float,
        parse=checked_uplink,
    )
    min_jurors: int = setting(
        ROLL_LEAST,
        "Bid only if at least this many nodes can verify the job. Small private networks lower it.",
        type=click.IntRange(3, 4096),
        former=("--judges-least",),
    )
    judge_only: bool = setting(False, "Verify the work of others, but never bid.")
    decoys: bool = setting(False, "Compute wrong results for orders from `treasury decoy`, to test jurors.")
    faucet: bool = setting(False, "Request the stake and fees from the local chain's faucet.")

    # Hardware
    device: DeviceChoice = setting("auto", "Device for training jobs.", type=click.Choice(["auto", "cpu", "cuda"]))
    instructions: Instructions = setting(
        "avx2", "CPU instruction set for training jobs.", type=click.Choice(["default", "avx2", "avx512"])
    )
    slots: int | None = setting(
        None,
        "Divide the CPU cores into N slots, each of which runs one job at a time. Each GPU is a slot anyway.",
        metavar="N",
        type=click.IntRange(1, 1_024),
        show_default="one CPU slot if there is no GPU",
    )
    threads: int | None = setting(
        1,
        "CPU cores per training job. Large models gain from more.",
        callback=_unless_default,
        type=click.IntRange(1, SLOT_THREADS_MAX),
        show_default="1, or with --slots all physical cores of a slot",
    )
    memory: int | None = setting(
        None,
        "Maximum RAM for jobs. Verification may use as much again.",
        metavar="MB",
        type=click.IntRange(1_024, 2**24),
        show_default="half of all RAM",
    )
    sandbox: SandboxChoice = setting(
        "auto", "Sandbox for job processes.", type=click.Choice(["auto", "bubblewrap", "none"])
    )
    ray: str | None = setting(
        None,
        "Sell the machines of the Ray cluster at HOST:PORT (or `auto`) instead of this one. The hardware options then "
        "apply to each machine, and --slots is the most slots that it gives.",
        metavar="ADDRESS",
        parse=checked_ray_address,
    )

    # The owner's rules
    owner: OwnerConfig = section(OwnerConfig)

    # Models
    hub: tuple[str, ...] = setting(
        (),
        "Model hub from which to download frozen weights. Repeatable; `none` allows no hub.",
        metavar="URL",
        multiple=True,
        show_default="HF_ENDPOINT, else https://huggingface.co",
    )
    gated_models: bool = setting(
        False, "Download gated models with your Hugging Face token, for buyers who prove that they have access too."
    )
    no_models: bool = setting(False, "Serve no language models, even if some are registered.")
    models_memory: int | None = setting(
        None,
        "Maximum memory for all loaded language models.",
        metavar="MIB",
        type=click.IntRange(1, 2**24),
        show_default="a quarter of all memory",
    )
    simulated: float | None = setting(None, "Simulate work, in seconds per unit.", type=float, hidden=True, env=False)
