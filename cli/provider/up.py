"""`cyxnode up`: joins a network, sets a node up and starts it, in one command."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...client.config import SAVED_FILE
from ...client.profile import identity_folder
from ...common.extensions import parts
from ...common.options import options_from
from ...common.systemd import require_systemd
from ...node.expected_gpu import DeviceRecord
from ...node.legacy.first_release import retire_choices
from ...node.network.local import other_network
from ...node.network.starting import wait_until_ready
from ...node.process import NodeIsRunning, NodeProcess
from ...node.saved_choices import SavedChoices
from ...protocol.errors import LocalError
from ..node.extension import RunOptions
from ..node.settings import options_given
from ..node.wsl import check_when_idle
from ..notices import warn
from ..options.configured import DISPLAY_NAME, JOIN_OUTAGE, SWITCH, join_invite, select_settings
from ..options.lingering import check_linger
from .extension import UpSteps
from .first_join import join_when_back
from .options import UpConfig, limit_choices, with_added_hosts
from .running import change_running_node, report_already_running, update_service
from .startup import Startup

HARDWARE_KEYS = {"device", "instructions", "slots", "threads", "ray"}  # after a change, the price is proposed again
_ARGUMENTS = "cyxnode.up_arguments"  # in the context's `meta`
_DEADLINE = "cyxnode.up_deadline"  # in the context's `meta`: when the --wait that has begun before a late join ends


class _InviteArgument(click.Argument):
    """Passes --display-name and --switch on to the join, which happens before click has processed those options."""

    def handle_parse_result(
        self, ctx: click.Context, opts: Mapping[str, Any], args: list[str]
    ) -> tuple[Any, list[str]]:
        if isinstance(display_name := opts.get("display_name"), str):
            ctx.meta[DISPLAY_NAME] = display_name
        ctx.meta[SWITCH] = opts.get("switch") is True
        return super().handle_parse_result(ctx, opts, args)


class _UpCommand(click.Command):
    """Keeps its arguments, which are parsed again after a late join, since the network supplies defaults."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_ARGUMENTS] = list(args)
        return super().parse_args(ctx, args)


@click.command(
    cls=_UpCommand,
    epilog="The proposed price is the median per FLOP of the live nodes with the same kind of device. Since they can "
    "announce any price, it stays within a factor of ten of a reference. That reference is 0.02 CYX per second for "
    "5 GFLOP/s, and at most 0.4 for a GPU. The price is kept until you change --device, --instructions, --slots, "
    "--threads or --ray.",
)
@click.argument(
    "invite_file",
    cls=_InviteArgument,
    metavar="[INVITE]",
    required=False,
    type=click.Path(path_type=Path, dir_okay=False),
    is_eager=True,
    callback=select_settings,
)
@options_from(UpConfig, "options")
@click.pass_context
def up(ctx: click.Context, invite_file: Path | None, options: UpConfig) -> None:
    """Join a network and sell this machine's compute. INVITE is a file, or the address of an open network's peer.

    It checks the machine, creates a key, asks before it stakes, measures the hardware, proposes a price unless you give
    --rate, and starts a node. Your options are saved, so a plain `cyxnode up` restarts it. If the node is already
    running, it takes --hours and the options about scripts, and any other change is an error. Stop it with
    `cyxnode down`.
    """
    if JOIN_OUTAGE in ctx.meta:
        return _join_and_repeat(ctx, options)
    options = with_added_hosts(options)
    profile = options.profile
    folder = identity_folder(profile.home, profile.name)
    if folder.exists() or profile.key is not None:  # Otherwise `identity` would create a key before the checks.
        retire_choices(profile.home, profile.identity()[0].node_id, warn)
    saved = SavedChoices(folder / SAVED_FILE, {}, {}) if options.reset else SavedChoices.load(folder)
    sources = {ParameterSource.COMMANDLINE, *([ParameterSource.ENVIRONMENT] if options.service else [])}
    explicit_options = options_given(ctx, sources, folder)
    changed = [key for key, value in explicit_options.items() if saved.chosen.get(key) != value]
    if options.reset and NodeProcess(folder).find() is None:
        for steps in parts(UpSteps):
            steps.reset(folder)
    for run_options in parts(RunOptions):
        run_options.apply(ctx, options)
    check_linger(options.linger, service=options.service)
    check_when_idle(options, is_new="when_idle" in changed)
    if _use_running_node(ctx, options, folder):
        return
    if "local" not in explicit_options and other_network(profile.home) is not None and saved.chosen.pop("local", False):
        options = replace(options, local=False)  # the home has joined a network since
        saved.proposed.pop("rate", None)  # that market has other prices
    if options.service:
        require_systemd()
    if any(saved.chosen.get(key) != explicit_options[key] for key in HARDWARE_KEYS & explicit_options.keys()):
        saved.proposed.pop("rate", None)
    leaves_gpu = options.device == "cpu" != saved.chosen.get("device") and DeviceRecord(folder).kind == "cuda"
    if leaves_gpu and "rate" in saved.chosen and "rate" not in explicit_options:
        message = f"the saved price of {saved.chosen['rate']} CYX was chosen for the GPU"
        raise LocalError(message, field="rate", fix="add --rate with a price for the CPU, such as 0.02")
    saved.chosen |= explicit_options | limit_choices(options, explicit_options)
    try:
        Startup(ctx, options, saved, ctx.meta.get(_DEADLINE)).run()
    except NodeIsRunning:  # another `up` was quicker
        if not _use_running_node(ctx, options, folder):
            raise


def _join_and_repeat(ctx: click.Context, options: UpConfig) -> None:
    """Wait for the invite's network, join it, and then run the command with that network's settings."""
    invite, outage = ctx.meta.pop(JOIN_OUTAGE)
    if options.service:
        require_systemd()
    loop = join_when_back(ctx, options, outage, partial(join_invite, ctx, options.profile.home, invite))
    if loop is not None:
        ctx.meta[_DEADLINE] = loop.deadline_s
        with ctx.command.make_context(ctx.info_name, ctx.meta[_ARGUMENTS], ctx.parent) as joined_ctx:
            ctx.command.invoke(joined_ctx)
    elif options.service:
        raise click.Abort


def _use_running_node(ctx: click.Context, options: UpConfig, folder: Path) -> bool:
    """Apply the command to a node that runs in another process, and report on it. Return False if there is none."""
    process = NodeProcess(folder)
    # An outage can last for days, so a setting is applied or refused before that wait.
    waiting = record if (record := process.find()) is not None and record.chain_outage else None
    if waiting is not None:
        change_running_node(ctx, options, waiting)
    if (record := wait_until_ready(process, partial(click.echo, err=options.as_json), options.wait_s)) is None:
        return False
    if waiting is None:
        change_running_node(ctx, options, record)
    report_already_running(options, record)
    update_service(options)
    return True
