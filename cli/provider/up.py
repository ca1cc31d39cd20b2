"""`cyxnode up`: from an invite to a node that bids, in one command."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio
from click.core import ParameterSource

from ...client.config import SAVED_FILE, UP
from ...client.network.membership import joined_invite
from ...client.profile import identity_folder, program_id
from ...client.seeds import SeedSources, current_sources, seeds
from ...common.listen import parse_listen
from ...common.options import Heading, options_from, setting, unlisted
from ...common.systemd import LINGER_ADVICE, lingers, require_systemd
from ...node.process import NodeIsRunning, NodeProcess, ProcessRecord
from ...node.provider import arithmetic_of, check_simulated
from ...node.uplink import is_on_loopback
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.errors import ChainUnreachable, CyxError, DeviceFailed, LocalError, TransientError
from ...protocol.slots import main_slot
from ...protocol.units import MicroCyx, format_cyx
from ..chain.session import open_wallet
from ..node.config import NodeConfig
from ..node.run import run_node, serve
from ..options.configured import JOIN_RESULT, config_for, file_values, select_settings
from ..options.serving import say_ready
from ..options.settings import BOOTSTRAP_PORT
from . import local, staking
from .ports import reserved_port
from .price import propose_price
from .saved import SavedChoices, options_given
from .service import UserService

if TYPE_CHECKING:
    from ...client.network.joining import JoinResult
    from ...protocol.messages.presence import Capability
    from ...protocol.ports.compute import Compute
    from ...scheduler.node import NodeSettings

FIRST_PORT, PORTS_TRIED = BOOTSTRAP_PORT + 1, 100
LOCAL_STAKE = MicroCyx(500_000_000)  # all that the faucet gives, so that the node can register in every pool
HARDWARE_KEYS = {"device", "instructions", "slots", "threads", "ray"}  # after a change, the price is proposed again
MARKET_WAIT_S = 5.0
READY_WAIT_S, READY_POLL_S = 900.0, 0.25  # a GPU's first start includes a comparison with the CPU


@dataclass(frozen=True, slots=True, kw_only=True)
class UpConfig(NodeConfig):
    """The options of a node, and those of setting it up."""

    listen: tuple[str, int] = setting(
        "127.0.0.1:0",
        "Address for peers.",
        metavar="HOST:PORT",
        parse=parse_listen,
        show_default=f"0.0.0.0 and the first free port from {FIRST_PORT}; loopback for a network on this machine",
        group=Heading.NETWORK,
    )
    local: bool = setting(False, "Run a network of your own on this machine, with test tokens, instead of joining one.")
    service: bool = setting(False, "Run the node in the background, as a systemd user service.", env=False)
    yes: bool = setting(False, "Stake without asking.", env=False)
    skip_checks: bool = setting(False, "Do not check the machine and its connection before the first start.")
    reset: bool = setting(
        False, "Forget the saved options and price.", env=False, is_eager=True, callback=select_settings
    )
    keep_stake: bool = setting(False, "Start with the stake that there is, and add none.", env=False, hidden=True)


@click.command()
@click.argument(
    "invite_file",
    metavar="[INVITE]",
    required=False,
    type=click.Path(path_type=Path, dir_okay=False),
    is_eager=True,
    callback=select_settings,
)
@unlisted("--invite")  # the argument does the same
@options_from(UpConfig, "options")
@click.pass_context
def up(ctx: click.Context, invite_file: Path | None, options: UpConfig) -> None:
    """Join the network of the INVITE file and sell this machine's compute.

    It checks the machine, creates a key, asks before it stakes, measures the hardware, proposes a price unless you give
    --rate, and starts a node. Your options are saved, so a plain `cyxnode up` restarts it. If the node is already
    running, nothing changes. Stop it with `cyxnode down`.
    """
    profile = options.profile
    folder = identity_folder(profile.home, profile.name)
    saved = SavedChoices(folder / SAVED_FILE, {}, {}) if options.reset else SavedChoices.load(folder)
    sources = {ParameterSource.COMMANDLINE, *([ParameterSource.ENVIRONMENT] if options.service else [])}
    given = options_given(ctx, sources, folder)
    if (running := _wait_until_ready(NodeProcess(folder), options)) is not None:
        changed = [key for key, value in given.items() if saved.chosen.get(key) != value]
        _say_running(options, running, changed)
        _say_whether_invite_applies(ctx.meta.get(JOIN_RESULT))
        return
    if "local" not in given and joined_invite(profile.home) is not None and saved.chosen.pop("local", False):
        options = replace(options, local=False)  # the home has joined a network since
        saved.proposed.pop("rate", None)  # that market has other prices
    if options.service:
        require_systemd()
    if any(saved.chosen.get(key) != given[key] for key in HARDWARE_KEYS & given.keys()):
        saved.proposed.pop("rate", None)
    saved.chosen |= given
    try:
        Startup(ctx, options, saved).run()
    except NodeIsRunning:  # another `up` was quicker
        if (running := _wait_until_ready(NodeProcess(folder), options)) is None:
            raise
        _say_running(options, running, [])


class Startup:
    """The steps from options to a running node."""

    def __init__(self, ctx: click.Context, options: UpConfig, saved: SavedChoices) -> None:
        self.options, self.saved, self._ctx = options, saved, ctx
        self.say: Callable[[str], None] = partial(click.echo, err=options.as_json)
        profile = options.profile
        self._folder = profile.home / profile.name
        config = config_for(profile.home, UP, None if options.reset else profile.name)
        self._from_files = file_values(config, ctx.command, UP)
        self._priced = False
        self._reservation = ctx.with_resource(ExitStack())  # of the port

    def run(self) -> None:
        """Set the node up, then run it here or hand it to systemd."""
        check_simulated(self.options)
        if self.options.local:
            self._check_local()
        else:
            self._follow_network()
            self._choose_listen(self._peers())
            self._forget_local_stake()
        if not (self.options.skip_checks or self.saved.path.exists()):
            self._check_machine()
        self.options.profile.identity()
        if not self.options.local:
            self._agree_on_stake()
        if self.options.service:
            self._start_service()
        else:
            run_node(self.options, self._folder, self._main)

    def _is_chosen(self, name: str) -> bool:
        """Whether the user has set an option, anywhere."""
        source = self._ctx.get_parameter_source(name)
        if source is ParameterSource.DEFAULT_MAP:
            return name in self._from_files and self._from_files[name].layer.table != ("proposed",)
        return source is not ParameterSource.DEFAULT

    def _check_local(self) -> None:
        local.check_no_other_network(self.options.profile.home)
        for name in ("rpc", "program", "bootstrap", "seeds"):
            source, found = self._ctx.get_parameter_source(name), self._from_files.get(name)
            if source is ParameterSource.COMMANDLINE:
                raise LocalError(f"--{name} names another network", field="local", fix=f"remove --{name} or --local")
            if source is ParameterSource.ENVIRONMENT or (found and found.layer.file.name == "config.toml"):
                place = found.layer if found and source is ParameterSource.DEFAULT_MAP else "the environment"
                self.say(f"warning: {name} is set in {place}, so other commands will not find the local network")

    def _forget_local_stake(self) -> None:
        """What was proposed for a local network's test tokens does not apply to a network that was joined since."""
        if self.saved.proposed.pop("stake", None) is not None and not self._is_chosen("stake"):
            from ...scheduler.node import NodeSettings

            self.options = replace(self.options, stake=MicroCyx(NodeSettings().stake))

    def _follow_network(self) -> None:
        profile = self.options.profile
        self.options = replace(self.options, bootstrap=current_sources(profile.home, profile.rpc, self.options.bootstrap))

    def _peers(self) -> tuple[str, ...]:
        """Raises LocalError if nothing names a network."""
        options = self.options
        peers = seeds(options.profile.home, options.bootstrap, self._folder)
        if not peers and not self._is_chosen("rpc"):
            fix = "give an invite file (`cyxnode up INVITE`), or run your own network with `cyxnode up --local`"
            raise LocalError("this home has not joined a network", field="invite", fix=fix)
        return peers

    def _choose_listen(self, peers: tuple[str, ...]) -> None:
        """A port that stays the same across restarts, so that peers and the router's port forwarding find it."""
        if self._is_chosen("listen"):
            return
        host, last = "127.0.0.1" if is_on_loopback(peers) else "0.0.0.0", self.options.listen[1]
        ports = (*([last] if last else []), *range(FIRST_PORT, FIRST_PORT + PORTS_TRIED))
        port = self._reservation.enter_context(reserved_port(host, ports))
        self.options = replace(self.options, listen=(host, port))
        self.saved.proposed["listen"] = f"{host}:{port}"

    def _check_machine(self) -> None:
        """Only before the first start: later, a node that may have open claims must not be kept away."""
        from .checks import check_machine

        trio.run(partial(check_machine, self.options, self.say, network=not self.options.local))

    def _agree_on_stake(self) -> None:
        """Afterwards `options.stake` is what the user has agreed to, and the money for it is there."""
        options = self.options
        plan = trio.run(self._plan_stake)
        if options.keep_stake:
            if plan.missing:
                self.say(f"warning: only {staking.cyx(plan.staked)} is staked; to add more, run `cyxnode up` by hand")
            self.options = replace(options, stake=MicroCyx(min(plan.wanted, plan.staked)))
            return
        staking.check_amount(plan, bids=not options.judge_only)
        if not plan.missing:
            return
        if not options.faucet:
            staking.check_funds(plan, faucet=False)
        staking.confirm(plan, partial(click.echo, err=True), yes=options.yes)
        if options.faucet:
            staking.check_funds(trio.run(partial(self._plan_stake, top_up=True)), faucet=True)

    async def _plan_stake(self, *, top_up: bool = False) -> staking.StakePlan:
        from ...client.network import funding

        profile = self.options.profile
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            if top_up:
                await funding.top_up(wallet.rpc, wallet.ledger, wallet.key.node_id)
                plan = await staking.plan_stake(wallet, self.options.stake)
                await funding.refill(wallet.rpc, wallet.ledger, wallet.key.node_id, plan.missing - plan.balance)
            return await staking.plan_stake(wallet, self.options.stake)

    async def _main(self, told_to_stop: trio.Event) -> None:
        """Until the price is set nothing is staked, so a stop before that simply cancels the start."""

        async def cancel_start(scope: trio.CancelScope) -> None:
            await told_to_stop.wait()
            if not self._priced:
                scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_start, nursery.cancel_scope)
            await (self._serve_locally if self.options.local else self._serve)(told_to_stop)
            nursery.cancel_scope.cancel()

    async def _serve_locally(self, told_to_stop: trio.Event) -> None:
        options = self.options
        self.say("starting the local network: a chain, a bootstrap node and three jurors")
        hardware = ["--device", options.device, "--instructions", options.instructions, "--sandbox", options.sandbox]
        if options.simulated is not None:
            hardware += ["--simulated", str(options.simulated)]
        async with local.open_local_network(options.profile.home, hardware) as network:
            self.options = replace(
                options,
                profile=replace(options.profile, rpc=network.rpc, program=None),
                bootstrap=SeedSources(network.bootstrap),
                faucet=True,
                min_jurors=options.min_jurors if self._is_chosen("min_jurors") else JURORS_MIN,
                stake=options.stake if self._is_chosen("stake") else LOCAL_STAKE,
                listen=options.listen if self._is_chosen("listen") else ("127.0.0.1", 0),
            )
            self.saved.proposed["stake"] = format_cyx(LOCAL_STAKE)
            self.say(f"the local network is at {network.rpc}; commands of this home use it without further settings")
            staking.check_amount(await self._plan_stake(), bids=not options.judge_only)
            await self._serve(told_to_stop)

    async def _serve(self, told_to_stop: trio.Event) -> None:
        folder = self.options.profile.identity()[1]
        peers = seeds(self.options.profile.home, self.options.bootstrap, folder)

        async def adjust(settings: NodeSettings, compute: Compute) -> NodeSettings:
            settings = await self._price(settings, compute, peers)
            await trio.lowlevel.checkpoint()
            self.saved.save()  # only now: options that the hardware refuses must not stick
            self._priced = True
            return settings

        await serve(self.options, told_to_stop, adjust, fixed_stake=self._is_chosen("stake"))

    async def _price(self, settings: NodeSettings, compute: Compute, peers: tuple[str, ...]) -> NodeSettings:
        """Measure the slots and propose a price, unless there is one. Bids then use that measurement too."""
        from ...node.qualification import measure_throughput

        if self._is_chosen("rate") or "rate" in self.saved.proposed or self.options.simulated is not None:
            return settings
        slot, market = main_slot(compute.slots), list["Capability"]()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._observe_market, peers, market)
            try:
                mflop_per_s = await measure_throughput(slot, arithmetic_of(self.options))
            except (DeviceFailed, TransientError) as error:
                self.say(f"warning: the throughput could not be measured ({error}), so the default price applies")
                return settings
        proposal = propose_price(slot.kind, mflop_per_s, market)
        basis = f"the median of {proposal.compared} live nodes" if proposal.compared else "the reference price"
        self.say(f"measured {mflop_per_s / 1_000:,.1f} GFLOP/s on slot {slot.name}")
        self.say(f"price: {staking.cyx(proposal.rate)} per slot and second, from {basis} (change it with --rate)")
        self.saved.proposed["rate"] = format_cyx(proposal.rate)
        assumed = mflop_per_s if slot.kind == "cpu" else settings.mflop_per_s  # it stands for every unmeasured slot
        return replace(settings, rate_micro_per_s=proposal.rate, mflop_per_s=assumed)

    async def _observe_market(self, peers: tuple[str, ...], market: list[Capability]) -> None:
        from ..models.market import observe

        profile = self.options.profile
        if peers and not self.options.local:
            try:
                market += (await observe(profile.rpc, program_id(profile.program), peers, MARKET_WAIT_S)).values()
            except CyxError as error:
                self.say(f"warning: the market could not be read: {error}")

    def _start_service(self) -> None:
        """The stake is sent from here, where the user has agreed to it; the service never stakes."""
        options = self.options
        service, process = UserService(options.profile.home, options.profile.name), NodeProcess(self._folder)
        if not options.local:
            trio.run(self._stake)
        self._reservation.close()  # the service makes its own
        with self.saved.saved_unless_it_fails():
            record = _start(service, process)
        self.say(f"installed and started {service.path}")
        lines = [*_summary(record, "runs as a service"), f"logs: journalctl --user -u {service.unit} -f"]
        say_ready(options.as_json, "\n  ".join(lines), **record.facts, service=service.unit)
        if not lingers():
            self.say(LINGER_ADVICE)

    async def _stake(self) -> None:
        from ...scheduler.contract.funding import fill_purse

        profile = self.options.profile
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            await fill_purse(wallet.ledger, "stake", "the stake needs", stake=self.options.stake)


def _start(service: UserService, process: NodeProcess) -> ProcessRecord:
    """Install the service and wait until its node is ready. One that cannot start is removed again."""
    seen: list[ProcessRecord] = []

    def is_ready() -> bool:
        if (record := process.find()) is not None and record.phase == "ready":
            seen.append(record)
        return bool(seen)

    failure = "the node did not start, so the service was removed; `cyxnode down --unstake` returns any stake"
    service.start(is_ready, READY_WAIT_S, failure)
    return seen[0]


def _wait_until_ready(process: NodeProcess, options: UpConfig) -> ProcessRecord | None:
    """The running node; None if there is none. One that is starting or stopping is waited for."""
    deadline, announced = time.monotonic() + READY_WAIT_S, False
    while (record := process.find()) is not None and record.phase != "ready":
        if time.monotonic() > deadline:
            fix = "wait for it, or stop it with `cyxnode down`"
            raise LocalError(f"the node (process {record.pid}) is still {record.phase}", field="name", fix=fix)
        if not announced:
            click.echo(f"the node is {record.phase}; waiting for it", err=options.as_json)
        announced = True
        time.sleep(READY_POLL_S)
    return record


def _say_running(options: UpConfig, record: ProcessRecord, changed: list[str]) -> None:
    say_ready(
        options.as_json, "\n  ".join(_summary(record, "is already running")), **record.facts, already_running=True
    )
    if options.service and not UserService(options.profile.home, options.profile.name).path.exists():
        changed = [*changed, "service"]
    if flags := ", ".join(f"--{key.replace('_', '-')}" for key in [*changed, *(["reset"] if options.reset else [])]):
        click.echo(f"warning: not applied: {flags} (fix: run `cyxnode down`, then this command again)", err=True)


def _say_whether_invite_applies(joined: JoinResult | None) -> None:
    """A running node takes up a new invite's addresses and access token, and nothing else."""
    from ...client.network.following import ROUND_S

    fix = "(fix: run `cyxnode down`, then `cyxnode up`)"
    if joined is not None and joined.is_new:
        click.echo(f"warning: the running node stays on the network on which it started {fix}", err=True)
    elif joined is not None and joined.replaced is not None:
        click.echo(f"note: the running node takes up the new invite's addresses within {ROUND_S:g} s", err=True)
        if joined.replaced.min_jurors != joined.invite.min_jurors:
            click.echo(f"warning: not applied: the invite's new number of jurors {fix}", err=True)


def _summary(record: ProcessRecord, state: str) -> list[str]:
    facts: dict[str, Any] = record.facts
    return [
        f"node {facts['node']} {state} (process {record.pid})",
        *([f"at its start: {facts['cannot_sell']}"] if facts.get("cannot_sell") else []),
        f"price {staking.cyx(facts['rate_micro_per_s'])} per slot and second",
        *([f"dashboard {facts['dashboard']}"] if facts.get("dashboard") else []),
        "`cyxnode status` shows what it does, and `cyxnode down` stops it",
    ]
