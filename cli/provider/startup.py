"""The steps of `cyxnode up` from its options to a running node: checks, stake, price, start."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import click
import trio
from click.core import ParameterSource

from ...client.config import UP
from ...client.profile import program_id
from ...client.seeds import SeedSources, current_sources, seeds
from ...common.systemd import LINGER_ADVICE, lingers
from ...node.process import NodeProcess
from ...node.provider import arithmetic_of, check_simulated
from ...node.uplink import is_on_loopback
from ...protocol.contract.draw import JURORS_MIN
from ...protocol.errors import CyxError, DeviceFailed, LocalError, TransientError
from ...protocol.slots import main_slot
from ...protocol.units import MicroCyx, format_cyx
from ..chain.session import open_wallet
from ..node.run import run_node, serve
from ..options.configured import config_for, file_values
from ..options.serving import say_ready
from . import local, staking
from .options import FIRST_PORT, PORTS_TRIED, UpConfig
from .ports import reserved_port
from .price import propose_price
from .running import start_service, summary
from .saved import SavedChoices
from .service import UserService

if TYPE_CHECKING:
    from ...protocol.messages.presence import Capability
    from ...protocol.ports.compute import Compute
    from ...scheduler.node import NodeSettings

LOCAL_STAKE = MicroCyx(500_000_000)  # all that the faucet gives at once
MARKET_WAIT_S = 5.0


class Startup:
    """The steps from options to a running node."""

    def __init__(self, ctx: click.Context, options: UpConfig, saved: SavedChoices) -> None:
        self.options = options
        self.saved = saved
        self._ctx = ctx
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
            source = self._ctx.get_parameter_source(name)
            found = self._from_files.get(name)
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
        self.options = replace(
            self.options, bootstrap=current_sources(profile.home, profile.rpc, self.options.bootstrap)
        )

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
        host = "127.0.0.1" if is_on_loopback(peers) else "0.0.0.0"
        last = self.options.listen[1]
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
            staking.check_funds(plan)
        staking.confirm(plan, partial(click.echo, err=True), yes=options.yes)
        if options.faucet:
            staking.check_funds(trio.run(partial(self._plan_stake, top_up=True)))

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
        hardware += [f"--disable-gpu-sandbox={layer}" for layer in options.disable_gpu_sandbox]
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
        slot = main_slot(compute.slots)
        market = list["Capability"]()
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
        service = UserService(options.profile.home, options.profile.name)
        process = NodeProcess(self._folder)
        if not options.local:
            trio.run(self._stake)
        self._reservation.close()  # the service makes its own
        with self.saved.saved_unless_it_fails():
            record = start_service(service, process)
        self.say(f"installed and started {service.path}")
        lines = [*summary(record, "runs as a service"), f"logs: journalctl --user -u {service.unit} -f"]
        say_ready(options.as_json, "\n  ".join(lines), **record.facts, service=service.unit)
        if not lingers():
            self.say(LINGER_ADVICE)

    async def _stake(self) -> None:
        from ...scheduler.contract.funding import fill_purse

        profile = self.options.profile
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            await fill_purse(wallet.ledger, "stake", "the stake needs", stake=self.options.stake)
