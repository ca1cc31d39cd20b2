"""The settings of a provider. Each is declared once, and is also an option of `cyxnode run` and `cyxnode up`.

To add an option, add a field here and read it where it is used. A field with the same name as one of
`scheduler.node.NodeSettings` is passed to the scheduler automatically.
"""

# ruff: noqa: RUF009 -- `setting` returns dataclass fields

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Literal, get_args

import click

from ..client.profile import Profile
from ..client.seeds import SeedSources
from ..common.listen import parse_listen
from ..common.options import Heading, section, setting
from ..common.text import plain_name
from ..executor.limits import SLOT_THREADS_MAX
from ..executor.sandbox.sandbox_layers import LAYER_RISKS, SandboxLayer
from ..p2p.admission.deny_list import DenyList
from ..protocol.contract.footprint import mbit_text
from ..protocol.errors import LocalError
from ..protocol.limits.presence import DISPLAY_NAME_MAX_CHARS
from ..protocol.limits.trade import POOL_MIN_JURORS, UPLINK_DEFAULT_BYTES_PER_S
from ..protocol.ports.compute import ComputeMode
from ..protocol.units import MicroCyx, NodeId, parse_cyx, parse_id
from .owner.config import OwnerConfig
from .ray_address import checked_ray_address
from .reachability import parse_public_address
from .script_options import ScriptConfig
from .uplink import checked_uplink

if TYPE_CHECKING:
    from ..executor.device.determinism import DeviceChoice, InstructionsChoice
    from ..executor.sandbox.sandbox import SandboxChoice


OnDemand = Literal["auto", "all", "adapters", "none"]
REGION_MAX_CHARS = 64  # peers refuse a message with a longer one


def _parse_region(text: str) -> str:
    if len(text) > REGION_MAX_CHARS:
        raise LocalError(f"has {len(text)} characters", field="region", fix=f"use at most {REGION_MAX_CHARS}")
    return text


def _parse_display_name(text: str) -> str:
    if len(text) > DISPLAY_NAME_MAX_CHARS:
        fix = f"use at most {DISPLAY_NAME_MAX_CHARS}"
        raise LocalError(f"has {len(text)} characters", field="display_name", fix=fix)
    if plain_name(text) != " ".join(text.split()) or not text.isprintable():
        fix = "use letters, digits, punctuation and spaces"
        raise LocalError("has control or invisible characters, or stacked accents", field="display_name", fix=fix)
    return plain_name(text)


def _unless_default(ctx: click.Context, option: click.Parameter, value: int) -> int | None:
    """Return None if the user did not set the option, so that its value can depend on other options."""
    return None if ctx.get_parameter_source(option.name or "") is click.core.ParameterSource.DEFAULT else value


@dataclass(frozen=True, kw_only=True)
class PeerConfig:
    """The settings of a bootstrap node. Every provider has them too."""

    profile: Profile
    bootstrap: SeedSources = SeedSources()
    listen: tuple[str, int] = ("127.0.0.1", 0)
    deny_list: DenyList | None = setting(
        None,
        "File of peer IDs to refuse, one per line. It is reloaded when it changes.",
        type=click.Path(path_type=Path, dir_okay=False),
        parse=DenyList,
        group=Heading.NETWORK,
    )
    mdns: bool | None = setting(
        None,
        "Find peers on the LAN by mDNS (default: on if --listen has only private, non-loopback addresses).",
        flag="--mdns/--no-mdns",
        group=Heading.NETWORK,
    )
    metrics: tuple[str, int] | None = setting(
        None,
        "Loopback address for /metrics, /health, /ready and a node's dashboard. Every account on this machine can read "
        "/metrics there. By default a node takes a free port, on which /metrics needs the dashboard's key.",
        metavar="HOST:PORT",
        parse=lambda text: parse_listen(text, "metrics") if text else None,
        group=Heading.OUTPUT,
    )


@dataclass(frozen=True, kw_only=True)
class ProviderConfig(PeerConfig):
    """The settings of a node that sells compute and verifies the work of others."""

    # Market
    rate: MicroCyx = setting(
        "0.02",
        "Price per second of work on one slot. Without it, `up` proposes one.",
        metavar="CYX",
        parse=partial(parse_cyx, field="rate"),
        group=Heading.PRICE,
    )
    price_rule: Path | None = setting(
        None,
        "Python file whose function `price(job, node, market)` prices each job instead of --rate. It runs with your "
        "permissions, and is reloaded when it changes. `none` returns to --rate.",
        metavar="FILE",
        type=click.Path(path_type=Path, dir_okay=False),
        parse=lambda path: None if path.name == "none" else path,  # `up` saves it as an absolute path.
        group=Heading.PRICE,
    )
    cost: MicroCyx | None = setting(
        None,
        "What a second of work on one slot costs you, for a price rule to read (default: --rate).",
        metavar="CYX",
        parse=partial(parse_cyx, field="cost"),
        group=Heading.PRICE,
    )
    stake: MicroCyx = setting(
        "300",
        "A fixed amount to stake. Without it, a node with a faucet adds to the default when it needs more. Being "
        "a juror locks 100, and the rest covers deposits.",
        metavar="CYX",
        parse=partial(parse_cyx, field="stake"),
        group=Heading.PRICE,
    )
    display_name: str = setting(
        "",
        "Name that all members of the network see for this node (default: none).",
        parse=_parse_display_name,
        group=Heading.NETWORK,
    )
    region: str = setting("", "Region to state in bids.", parse=_parse_region, group=Heading.JOB)
    upnp: bool | None = setting(
        None,
        "Have the router forward the port by UPnP (default: on, unless CYXNODE_UPNP=0 or --listen is loopback).",
        flag="--upnp/--no-upnp",
        env=False,
        group=Heading.NETWORK,
    )
    public_address: tuple[str, int] | None = setting(
        None,
        "Address that a container's host or a router maps to the port of --listen. It is advertised to peers, and "
        "UPnP is not used.",
        metavar="HOST:PORT",
        parse=lambda text: parse_public_address(text) if text else None,
        group=Heading.NETWORK,
    )
    uplink: float | None = setting(
        None,
        "Upload speed in Mbit/s. The node declines jobs whose checkpoints it could not send to jurors in time. "
        f"Default: {mbit_text(UPLINK_DEFAULT_BYTES_PER_S)}, or more if the whole network is on this machine.",
        metavar="MBIT",
        type=float,
        parse=checked_uplink,
        group=Heading.NETWORK,
    )
    min_jurors: int = setting(
        POOL_MIN_JURORS,
        "Bid for a job only if at least this many other nodes can verify it as jurors. This limits what the node "
        "sells, not what you buy. An invite sets the default.",
        type=click.IntRange(0, 4096),
        group=Heading.JOB,
    )
    judge_only: bool = setting(False, "Verify the work of others, but never bid.", group=Heading.JOB)
    allow_buyer: tuple[NodeId, ...] = setting(
        (),
        "Take this buyer's verified jobs even within a day after jurors refused a claim for it. Repeatable.",
        metavar="ID",
        multiple=True,
        parse=lambda ids: tuple(NodeId(parse_id(text, field="allow-buyer")) for text in ids),
        group=Heading.JOB,
    )
    decoys: bool = setting(
        False, "Compute wrong results for orders from `treasury decoy`, to test jurors.", group=Heading.JOB
    )
    faucet: bool = setting(False, "Request test CYX and SOL; a private network turns this on.")

    # Hardware
    device: DeviceChoice = setting(
        "auto", "Device for training jobs.", type=click.Choice(["auto", "cpu", "cuda"]), group=Heading.HARDWARE
    )
    compute_mode: ComputeMode = setting(
        "tuned",
        "Mode in which jobs begin. `no-graphs` turns off CUDA graphs. `plain` also turns off fused attention, "
        "cyxnode's own kernels and groups of experts, and uses the least memory. After a device error, a job is "
        "retried in the next mode.",
        type=click.Choice(["tuned", "no-graphs", "plain"]),
        parse=lambda name: ComputeMode[name.upper().replace("-", "_")],
        group=Heading.HARDWARE,
    )
    instructions: InstructionsChoice = setting(
        "auto",
        "CPU instruction set for training jobs. `auto` is the fastest that the CPU has. `avx512-onednn` is for AMD's "
        "CPUs. A job that has begun keeps its own.",
        type=click.Choice(["auto", "default", "avx2", "avx512", "avx512-onednn"]),
        group=Heading.HARDWARE,
    )
    slots: int | None = setting(
        None,
        "Divide the CPU cores into N slots, each of which runs one job at a time. Each GPU is a slot anyway.",
        metavar="N",
        type=click.IntRange(1, 1_024),
        show_default="one CPU slot if there is no GPU",
        group=Heading.HARDWARE,
    )
    threads: int | None = setting(
        1,
        "CPU threads per training job.",
        callback=_unless_default,
        type=click.IntRange(1, SLOT_THREADS_MAX),
        show_default="all physical cores of a CPU slot; 1 with --ray",
        group=Heading.HARDWARE,
    )
    memory: int | None = setting(
        None,
        "Maximum RAM for jobs. Verification may use as much again.",
        metavar="MB",
        type=click.IntRange(1_024, 2**24),
        show_default="half of all RAM",
        group=Heading.HARDWARE,
    )
    sandbox: SandboxChoice = setting(
        "auto",
        "Sandbox for job processes. In a container, where bubblewrap cannot run, choose landlock.",
        type=click.Choice(["auto", "bubblewrap", "landlock", "none"]),
        group=Heading.HARDWARE,
    )
    disable_gpu_sandbox: tuple[SandboxLayer, ...] = setting(
        (),
        "Run GPU jobs without this layer of the sandbox, if `doctor --gpu` finds that it stops CUDA. This weakens "
        "your protection against hostile jobs. Repeatable.",
        type=click.Choice(list(LAYER_RISKS)),
        multiple=True,
        group=Heading.HARDWARE,
    )
    ray: str | None = setting(
        None,
        "Sell the machines of the Ray cluster at HOST:PORT (or `auto`) instead of this one. The hardware options then "
        "apply to each machine, and --slots is the maximum per machine.",
        metavar="ADDRESS",
        parse=checked_ray_address,
        group=Heading.HARDWARE,
    )

    # The owner's rules
    owner: OwnerConfig = section(OwnerConfig, group=Heading.LIMITS)
    scripts: ScriptConfig = section(ScriptConfig, group=Heading.LIMITS)

    # Models
    hub: tuple[str, ...] = setting(
        (),
        "Model hub from which to download frozen weights. Repeatable; `none` allows no hub.",
        metavar="URL",
        multiple=True,
        show_default="HF_ENDPOINT, else https://huggingface.co",
        group=Heading.MODELS,
    )
    gated_models: bool = setting(
        False,
        "Download gated models with your Hugging Face token, for buyers who prove that they have access too.",
        group=Heading.MODELS,
    )
    on_demand: OnDemand = setting(
        "auto",
        "What buyers may chat with besides your models: `all` hub models and their adapters, only `adapters` of models "
        "that the node has already downloaded, or `none`. `auto` is `all` on a network with a member list, and else "
        "`adapters`. In a group, `all` also lets the node download a fine-tuning's model before the job arrives.",
        type=click.Choice(get_args(OnDemand)),
        group=Heading.MODELS,
    )
    no_models: bool = setting(False, "Serve no language models, even if some are registered.", group=Heading.MODELS)
    models_memory: int | None = setting(
        None,
        "Maximum RAM for all loaded language models, in addition to the free VRAM.",
        metavar="MIB",
        type=click.IntRange(1, 2**24),
        show_default="half of the RAM",
        group=Heading.MODELS,
    )
    simulated: float | None = setting(None, "Simulate work, in seconds per unit.", type=float, hidden=True, env=False)
