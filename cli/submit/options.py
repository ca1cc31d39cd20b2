"""The options shared by commands that buy compute, and the network connection that they describe."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import wraps
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Self

import click
import trio
from click.core import ParameterSource

from ...client.account import Account
from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.garbage import collecting_rarely
from ...common.options import Heading, option
from ...common.phases import begin_phase
from ...prepare.spec import JobSpec
from ...prepare.spec.terms import TERM_SETTINGS
from ...protocol.errors import LocalError
from ...protocol.units import JobKind
from ...scheduler.buyer.auction.sellers import Sellers
from ...scheduler.buyer.terms import terms_of
from ..options.paying import send_policy
from ..options.settings import Command
from ..options.spec import STORED_NAMES, setting_option

if TYPE_CHECKING:
    from ...client.compose import ServiceOpener
    from ...client.requester.client import Client

PROGRAM_TERMS = (
    "budget",
    "max_cost",
    "instalment",
    "value_of_time",
    "memory_mb",
    "region",
    "required_device",
    "min_jurors",
    "no_jury",
    "node",
    "wait",
)


def node_option(command: Command) -> Command:
    """Add the repeatable option --node, and pass it to the command as `Sellers`."""

    def parse(_: click.Context, __: click.Parameter, names: tuple[str, ...]) -> Sellers:
        return terms_of({"node": names or None}).sellers

    text = TERM_SETTINGS["node"].help
    return option("--node", metavar="NAME", multiple=True, callback=parse, help=text, group=Heading.HARDWARE)(command)


def term_options(*names: str) -> Callable[[Command], Command]:
    """Return a decorator that adds a flag for each named job term.

    The command receives the values that were given as `terms`, in the form that `JobTerms.updated` takes.
    """

    def decorate(command: Command) -> Command:
        @wraps(command)
        def with_terms(**options: Any) -> Any:
            terms = {name: value for name in names if (value := options.pop(name)) not in (None, ())}
            terms_of(terms)  # Validate now, before the slow capture of the model.
            context = click.get_current_context()
            context.meta[STORED_NAMES] = {
                name for name in terms if context.get_parameter_source(name) is ParameterSource.DEFAULT_MAP
            }
            return command(**options, terms=terms)

        for name in reversed(names):
            setting_option(name, TERM_SETTINGS[name])(with_terms)
        return with_terms

    return decorate


def pin_option(command: Command) -> Command:
    """Add --pin to a command."""
    return setting_option("pin", JobSpec.settings()["pin"])(command)


def detach_option(command: Command) -> Command:
    """Add --detach to a command."""
    text = (
        "Return once a worker has the job, or with --wait once it runs. Download the result later with "
        "`cyxnode job result`."
    )
    return option("--detach", is_flag=True, help=text, group=Heading.JOB)(command)


def job_control_options(command: Command) -> Command:
    """Add --detach, --replace-after and --pin to a command."""
    setting = TERM_SETTINGS["replace_after"]
    replace_after = option(
        "--replace-after",
        parse=lambda text: setting.type.check("replace_after", setting.type.from_text(text)),
        metavar=setting.metavar,
        help=setting.help,
        group=setting.group,
    )
    return detach_option(replace_after(pin_option(command)))


@dataclass(frozen=True, slots=True)
class AccountOptions:
    """The options that select the buyer's identity and network."""

    profile: Profile
    bootstrap: SeedSources
    faucet: bool

    @property
    def account(self) -> Account:
        return Account(self.profile, self.bootstrap, self.faucet, policy=send_policy())

    def join(self) -> tuple[ServiceOpener, Path]:
        """Return a function that connects to the network as this buyer, and the identity's folder."""
        from ...client.compose import connection

        return connection(self.account)

    def client(self) -> Client:
        """Return a client of this account that is not connected yet."""
        from ...client.requester.client import Client

        client = Client(home=self.profile.home)
        client.account = self.account
        return client


@dataclass(frozen=True, slots=True)
class BuyerOptions(AccountOptions):
    """The account options, plus --budget."""

    budget: str | None


@dataclass(frozen=True, slots=True)
class SubmitOptions(AccountOptions):
    """The options that all commands which submit a job have in common."""

    output: Path | None
    estimate: bool
    as_json: bool
    terms: Mapping[str, Any] = field(default_factory=dict, kw_only=True)
    replace_after: int | None = field(default=None, kw_only=True)
    detach: bool = field(default=False, kw_only=True)
    pin: bool = field(default=False, kw_only=True)
    kind: ClassVar[JobKind] = "train"
    has_draft: bool = field(default=True, kw_only=True)  # A sweep opens one for each run instead.
    start_by_ms: int = field(default=0, kw_only=True)  # The end of --wait, if the command has already waited.

    @property
    def waiting_terms(self) -> dict[str, Any]:
        """The terms that say how long the job waits. A program, which reads --json without a terminal, fails soon."""
        return {
            "waits_for_provider": not self.as_json or sys.stderr.isatty(),
            "is_unattended": not (sys.stderr.isatty() or self.terms.get("wait")),
            "start_by_ms": self.start_by_ms,
        }

    def begin_draft(self) -> None:
        """List the job from now on, so that another process can cancel it while it is prepared or waits."""
        from ...client.requester.drafts import open_draft

        if self.has_draft and not self.estimate:
            self.results_folder()
            name = str(self.terms.get("run_name") or "")
            click.get_current_context().with_resource(open_draft(self.account.folder, self.kind, name))

    @collecting_rarely()
    def check_network(self) -> Self:
        """Raise for a wrong key, an unwritable folder or a missing or too small network, before the job is prepared.

        At a terminal or with --wait, a joined network is waited for. The returned options record that wait.
        """
        begin_phase("checking the network")
        from ...client.compose import check_network
        from ...client.requester.network_wait import wait_for_network
        from ...client.requester.provider_count import check_provider_count
        from ...client.world import SystemClock

        self.results_folder()
        self.begin_draft()
        terms = terms_of({"wait": self.terms.get("wait")})
        if not self.estimate and (terms.wait_s or sys.stderr.isatty()):
            start_by_ms = trio.run(wait_for_network, self.account, terms, SystemClock(), begin_phase)
        else:
            start_by_ms = 0
            trio.run(check_network, self.account)
        if self.kind in ("train", "predict") and not (self.estimate or terms.wait_s):
            trio.run(check_provider_count, self.account)
        return replace(self, start_by_ms=start_by_ms)

    def results_folder(self) -> Path:
        """Return the folder for results.

        Raises LocalError for an invalid key, an unwritable folder, or --pin without a running Kubo.
        """
        from ...client.requester.pinning import check_pin
        from ...client.requester.results import ensure_writable

        if self.pin and self.detach:
            raise LocalError("cannot be combined with --detach", field="pin", fix="cyxnode job result JOB --pin")
        check_pin(self.pin and not self.estimate)
        _, folder = self.join()
        return ensure_writable(self.output or folder / "results")
