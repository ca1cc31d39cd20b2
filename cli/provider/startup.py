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
from ...common import wsl
from ...common.extensions import parts
from ...common.links import lacks_address
from ...common.systemd import is_service
from ...ledger.client.routes import token_of
from ...node.expected_gpu import DeviceRecord
from ...node.network import local, staking
from ...node.network.ports import reserved_port
from ...node.network.price import propose_price
from ...node.network.provider_service import UserService
from ...node.network.starting import start_service, wait_until_ready
from ...node.owner.chosen_hours import forget_chosen_hours
from ...node.process import NodeProcess
from ...node.provider import cpu_settings_of
from ...node.saved_choices import SavedChoices
from ...protocol.errors import CyxError, DeviceFailed, LocalError, TransientError
from ...protocol.hosts import is_on_loopback
from ...protocol.limits.trade import REFERENCE_MICRO_PER_S
from ...protocol.slots import main_slot
from ...protocol.units import MicroCyx, format_cyx
from ..chain.session import on_terminal, open_wallet
from ..node.consent import confirm, confirm_replacement
from ..node.listening import FIRST_PORT, PORTS_TRIED
from ..node.run import check_machine_settings, serve
from ..node.settings import settings_in_force
from ..node.starting import StartLoop
from ..options.configured import config_for, file_values
from ..options.display import current_display, request_prices
from ..options.late_link import wait_for_address
from ..options.lingering import offer_lingering
from ..options.serving import print_ready
from .extension import UpSteps
from .options import UpConfig
from .running import summary

if TYPE_CHECKING:
    from ...protocol.messages.presence import Capability
    from ...protocol.ports.compute import Compute
    from ...scheduler.node import NodeSettings

LOCAL_STAKE = MicroCyx(500_000_000)  # The most that the faucet gives for one request.
MARKET_WAIT_S = 5.0


class Startup:
    """Sets a node up and starts it. Each step may update `options` and the saved choices.

    `deadline_s` is when `--wait` ends, if the command has already waited.
    """

    def __init__(
        self, ctx: click.Context, options: UpConfig, saved: SavedChoices, deadline_s: float | None = None
    ) -> None:
        self.options = options
        self.saved = saved
        self._ctx = ctx
        self.notify: Callable[[str], None] = partial(click.echo, err=options.as_json)
        profile = options.profile
        self._folder = profile.home / profile.name
        config = config_for(profile.home, UP, None if options.reset else profile.name)
        self._from_files = file_values(config, ctx.command, UP)
        self._priced = False
        self._reservation = ctx.with_resource(ExitStack())  # Holds the port reservation.
        self._is_checked = False
        self._is_agreed = False
        self._is_service = options.keep_stake or is_service()
        settings = None if options.service else settings_in_force(ctx, self._folder, self._is_chosen)
        self._loop = StartLoop(
            options, settings, is_service=self._is_service, is_local=options.local, deadline_s=deadline_s
        )

    def run(self) -> None:
        """Set the node up, then run it here or hand it to systemd."""
        check_machine_settings(self.options)
        if self._is_chosen("rate") or self._is_chosen("stake"):
            request_prices(self._ctx)
        self._require_address()
        if self.options.local:
            self._check_local()
        else:
            self._forget_local_stake()
        has_finished = self._loop.run(self._start)
        if self.options.service:
            if not has_finished:
                raise click.Abort
            self._start_service()

    def _start(self) -> None:
        """Take the steps that need the chain. After an outage they are repeated, except those that a user has seen."""
        if not self.options.local:
            self._follow_network()
            self._choose_listen(self._peers())
            trio.run(self._plan_stake)  # An outage must not look like a failed check of this machine.
        if not self._is_checked:
            if wsl.is_wsl2():
                port = self.options.listen[1]
                self.notify(wsl.settings_text([port] if port else []))
            if not (self.options.skip_checks or self.saved.path.exists()):
                self._check_machine()
            self._is_checked = True
        self.options.profile.identity()
        if not self._is_agreed:
            if not self.options.local:
                self._agree_on_stake()
            self._is_agreed = True
            for steps in parts(UpSteps):
                steps.report_start(self._folder, self.options)
        if not self.options.service:
            self._loop.run_node(self._main)
        elif not self.options.local:
            trio.run(self._stake)

    def _is_chosen(self, name: str) -> bool:
        """Return whether an option has a configured value, as opposed to a default or a proposal of `up`."""
        source = self._ctx.get_parameter_source(name)
        if source is ParameterSource.DEFAULT_MAP:
            return name in self._from_files and self._from_files[name].layer.table != ("proposed",)
        return source is not ParameterSource.DEFAULT

    def _replace_chosen_hours(self) -> None:
        """Drop the hours that were set in the studio, if this command has --hours or --reset."""
        if self.options.reset or self._ctx.get_parameter_source("hours") is ParameterSource.COMMANDLINE:
            forget_chosen_hours(self._folder)

    def _require_address(self) -> None:
        """In a service, wait for the address of --listen. A user gets an error at once instead."""
        host = self.options.listen[0]
        if self._is_service:
            wait_for_address(host)
        elif lacks_address(host):
            fix = "listen on 0.0.0.0; the address of a router or a container's host belongs in --public-address"
            raise LocalError(f"{host} is not an address of this machine", field="listen", fix=fix)

    def _check_local(self) -> None:
        local.check_no_other_network(self.options.profile.home)
        for name in ("rpc", "program", "bootstrap", "seeds"):
            source = self._ctx.get_parameter_source(name)
            entry = self._from_files.get(name)
            if source is ParameterSource.COMMANDLINE:
                raise LocalError(f"--{name} names another network", field="local", fix=f"remove --{name} or --local")
            if source is ParameterSource.ENVIRONMENT or (entry and entry.layer.file.name == "config.toml"):
                origin = entry.layer if entry and source is ParameterSource.DEFAULT_MAP else "the environment"
                self.notify(f"warning: {name} is set in {origin}, so other commands will not find the local network")

    def _forget_local_stake(self) -> None:
        """Drop the stake that was proposed for a local network, since it was meant for test tokens."""
        if self.saved.proposed.pop("stake", None) is not None and not self._is_chosen("stake"):
            from ...scheduler.node import NodeSettings

            self.options = replace(self.options, stake=MicroCyx(NodeSettings().stake))

    def _follow_network(self) -> None:
        profile = self.options.profile
        self.options = replace(
            self.options, bootstrap=current_sources(profile.home, profile.rpc, self.options.bootstrap)
        )

    def _peers(self) -> tuple[str, ...]:
        """Return the bootstrap addresses. Raises LocalError if no network is configured."""
        options = self.options
        peers = seeds(options.profile.home, options.bootstrap, self._folder)
        if not peers and not self._is_chosen("rpc"):
            fix = "give an invite file (`cyxnode up INVITE`), or run your own network with `cyxnode up --local`"
            raise LocalError("this home has not joined a network", field="invite", fix=fix)
        return peers

    def _choose_listen(self, peers: tuple[str, ...]) -> None:
        """Choose a port that stays the same across restarts, so that peers and port forwarding keep working."""
        if self._is_chosen("listen"):
            return
        host = "127.0.0.1" if is_on_loopback(peers) else "0.0.0.0"
        self._reservation.close()
        last_port = self.options.listen[1]
        ports = (*([last_port] if last_port else []), *range(FIRST_PORT, FIRST_PORT + PORTS_TRIED))
        port = self._reservation.enter_context(reserved_port(host, ports))
        self.options = replace(self.options, listen=(host, port))
        self.saved.proposed["listen"] = f"{host}:{port}"

    def _check_machine(self) -> None:
        """Run the doctor's checks.

        This happens only before the first start. Later the node may have open claims, and a failed check must not keep
        it offline.
        """
        from .checks import check_machine

        ask_chain = None if self.options.local else self._plan_stake
        trio.run(check_machine, self.options, self.notify, ask_chain)

    def _agree_on_stake(self) -> None:
        """Get the user's consent to `options.stake`, and check that the funds for it are available."""
        options = self.options
        plan = trio.run(self._plan_stake)
        if not options.keep_stake:
            staking.check_amount(plan, bids=not options.judge_only)
        is_loss = plan.replaces_loss and not options.faucet
        if options.keep_stake or (is_loss and (options.yes or not confirm_replacement(plan))):
            if plan.missing:
                self.notify(f"warning: {plan.shortage_text(options.profile.name)}")
            self.options = replace(options, stake=MicroCyx(min(plan.target, plan.staked)))
            return
        if is_loss:
            return
        if not plan.missing:
            return
        if not options.faucet:
            staking.check_funds(plan)
        is_play_money = options.local or bool(token_of(options.profile.rpc))  # Only a private chain has a token.
        display = current_display()
        # A saved --rate shows prices in a group too, and must not keep the studio from starting the node.
        if display.always_shows_prices or not is_play_money or (display.shows_prices and on_terminal()):
            confirm(plan, partial(click.echo, err=True), yes=options.yes)
        if options.faucet:
            staking.check_funds(trio.run(partial(self._plan_stake, top_up=True)))

    async def _plan_stake(self, *, top_up: bool = False) -> staking.StakePlan:
        from ...client.network import funding

        profile = self.options.profile
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            if top_up:
                await funding.top_up(wallet.rpc, wallet.ledger, wallet.key.node_id)
                plan = await staking.plan_stake(wallet.ledger, self.options.stake)
                await funding.refill(wallet.rpc, wallet.ledger, wallet.key.node_id, plan.missing - plan.balance)
            return await staking.plan_stake(wallet.ledger, self.options.stake)

    async def _main(self, stop: trio.Event) -> None:
        """Start and run the node.

        Nothing is staked before the price is set, so an earlier stop just cancels the start.
        """

        async def cancel_start(scope: trio.CancelScope) -> None:
            await stop.wait()
            if not self._priced:
                scope.cancel()

        self._priced = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_start, nursery.cancel_scope)
            await (self._serve_locally if self.options.local else self._serve)(stop)
            nursery.cancel_scope.cancel()

    async def _serve_locally(self, stop: trio.Event) -> None:
        options = self.options
        self.notify("starting the local network")
        hardware = ["--device", options.device, "--instructions", options.instructions, "--sandbox", options.sandbox]
        hardware += [f"--disable-gpu-sandbox={layer}" for layer in options.disable_gpu_sandbox]
        if options.simulated is not None:
            hardware += ["--simulated", str(options.simulated)]
        async with local.open_local_network(options.profile.home, hardware) as network:
            self.options = replace(
                options,
                profile=replace(options.profile, rpc=network["rpc"], program=network.get("program")),
                bootstrap=SeedSources(tuple(network["bootstrap"])),
                faucet=True,
                min_jurors=options.min_jurors if self._is_chosen("min_jurors") else network["min_jurors"],
                stake=options.stake if self._is_chosen("stake") else LOCAL_STAKE,
                listen=options.listen if self._is_chosen("listen") else ("127.0.0.1", 0),
            )
            self.saved.proposed["stake"] = format_cyx(LOCAL_STAKE)
            self.notify("the local network runs; commands of this home use it without further settings")
            staking.check_amount(await self._plan_stake(), bids=not options.judge_only)
            await self._serve(stop)

    async def _serve(self, stop: trio.Event) -> None:
        folder = self.options.profile.identity()[1]
        peers = seeds(self.options.profile.home, self.options.bootstrap, folder)

        async def adjust(settings: NodeSettings, compute: Compute) -> NodeSettings:
            settings = await self._choose_price(settings, compute, peers)
            await trio.lowlevel.checkpoint()
            self.saved.save()  # Save only now, so that options which the hardware rejects are not remembered.
            self._replace_chosen_hours()
            self._priced = True
            return settings

        # `_agree_on_stake` has lowered the stake unless the user wants it replaced.
        await serve(self.options, self._loop, adjust, stop, fixed_stake=self._is_chosen("stake"), replaces_stake=True)

    async def _choose_price(self, settings: NodeSettings, compute: Compute, peers: tuple[str, ...]) -> NodeSettings:
        """Measure the main slot and propose a price, unless one is already set. Bids also use that measurement."""
        from ...node.qualification import measure_throughput

        if self._is_chosen("rate") or self.options.simulated is not None:
            return settings
        slot = main_slot(compute.slots)
        if self.options.ray is None and DeviceRecord(self._folder).kind not in ("", slot.kind):
            self.saved.proposed.pop("rate", None)  # That price was for the other kind of device.
        if "rate" in self.saved.proposed:
            return settings
        market = list["Capability"]()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._observe_market, peers, market)
            try:
                mflop_per_s = await measure_throughput(compute, slot, cpu_settings_of(self.options))
            except (DeviceFailed, TransientError) as error:
                self.notify(f"warning: the throughput could not be measured ({error}), so the default price applies")
                return replace(settings, rate_micro_per_s=REFERENCE_MICRO_PER_S)
        proposal = propose_price(slot.kind, mflop_per_s, market)
        basis = f"the median per FLOP of {proposal.compared} live nodes" if proposal.compared else "the reference price"
        self.notify(f"measured {mflop_per_s / 1_000:,.1f} GFLOP/s on slot {slot.name}")
        if current_display().shows_prices:
            price = staking.cyx(proposal.rate)
            self.notify(f"price: {price} per slot and second, from {basis} (change it with --rate)")
        self.saved.proposed["rate"] = format_cyx(proposal.rate)
        self.options = replace(self.options, rate=MicroCyx(proposal.rate))  # for a start that is repeated
        # This value applies to every unmeasured slot, so a GPU's throughput must not be used.
        default_throughput = mflop_per_s if slot.kind == "cpu" else settings.mflop_per_s
        return replace(settings, rate_micro_per_s=proposal.rate, mflop_per_s=default_throughput)

    async def _observe_market(self, peers: tuple[str, ...], market: list[Capability]) -> None:
        from ..market import observe

        profile = self.options.profile
        if peers and not self.options.local:
            try:
                nodes, _ = await observe(profile.home, profile.rpc, program_id(profile.program), peers, MARKET_WAIT_S)
                market += nodes.values()
            except CyxError as error:
                self.notify(f"warning: the market could not be read: {error}")

    def _start_service(self) -> None:
        """Start the node as a service, which never stakes by itself."""
        options = self.options
        service = UserService(options.profile.home, options.profile.name)
        process = NodeProcess(self._folder)
        self._reservation.close()  # The service reserves the port again itself.
        with self.saved.save_with_rollback():
            start_service(service, process)
        self._replace_chosen_hours()
        self.notify(f"installed and started {service.path}")
        if (record := wait_until_ready(process, self.notify, options.wait_s)) is None:
            raise LocalError("the node has stopped", field="service", fix=f"read `journalctl --user -u {service.unit}`")
        lines = [*summary(record, "runs as a service"), f"logs: journalctl --user -u {service.unit} -f"]
        print_ready(options.as_json, "\n  ".join(lines), **record.facts, service=service.unit)
        offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)

    async def _stake(self) -> None:
        from ...scheduler.contract.funding import fill_purse

        profile = self.options.profile
        async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:
            await fill_purse(wallet.ledger, "stake", "the stake needs", stake=self.options.stake)
