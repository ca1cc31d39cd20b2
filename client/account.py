"""Chooses the default identity and network for the Python API.

If a `local_network` is open, the most recent one is used. Otherwise the precedence is that of the commands: CYXNODE_*
environment variables, then the home's settings for `submit train`, then `~/.cyxnode` and the local chain.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..common.files import default_home
from .config import load_config
from .network.locating import follow_moves
from .profile import DEFAULT_RPC, Profile
from .seeds import SeedSources

if TYPE_CHECKING:
    from ..ledger.client.policy import SendPolicy

NAME = "requester"
COMMAND = ("submit", "train")  # the Python API uses this command's settings


@dataclass(frozen=True, slots=True)
class Account:
    """A buyer's identity and connection settings. `faucet` requests test funds, which public clusters do not offer."""

    profile: Profile
    bootstrap: SeedSources
    faucet: bool = False
    policy: SendPolicy | None = field(default=None, kw_only=True)  # None: the default fees and commitment

    @property
    def folder(self) -> Path:
        """The identity's folder."""
        return self.profile.home / self.profile.name


local_network_accounts: list[Account] = []  # one per open local network, innermost last


def find_account(
    *,
    home: str | os.PathLike[str] | None = None,
    name: str | None = None,
    rpc: str | None = None,
    program: str | None = None,
    bootstrap: Iterable[str] = (),
    faucet: bool | None = None,
    invite: str | os.PathLike[str] | None = None,
) -> Account:
    """Build an account from the arguments, with defaults from the environment and the home's settings.

    With an `invite` file, or CYXNODE_INVITE, the home first joins that network. It also joins the open network to which
    the `bootstrap` peers belong.
    """
    bootstrap = tuple(bootstrap)
    if local_network_accounts and home is None and rpc is None and invite is None:
        defaults = local_network_accounts[-1]
    else:
        folder = Path(home) if home is not None else default_home()
        if invite := invite or os.environ.get("CYXNODE_INVITE"):
            from .network.joining import join_network

            join_network(folder, Path(invite))
        elif addresses := bootstrap or os.environ.get("CYXNODE_BOOTSTRAP", "").split():
            from .network.joining import join_through_bootstrap

            join_through_bootstrap(folder, addresses, has_own_chain=bool(rpc or program))
        defaults = _account_from_settings(folder, rpc)
    profile = defaults.profile
    profile = replace(profile, name=name or profile.name, program=program or profile.program)
    seeds = replace(defaults.bootstrap, bootstrap=bootstrap) if bootstrap else defaults.bootstrap
    return Account(profile, seeds, defaults.faucet if faucet is None else faucet, policy=defaults.policy)


def _account_from_settings(home: Path, rpc: str | None) -> Account:
    config = load_config(home)
    follow_moves(home, config.network.get("rpc", ""))

    def setting(name: str) -> Any:
        return os.environ.get(f"CYXNODE_{name.upper()}") or config.get(COMMAND, name)

    key = setting("key")
    seeds = setting("seeds")
    bootstrap = setting("bootstrap") or ()
    profile = Profile(
        home=home,
        name=config.get(COMMAND, "name") or NAME,
        key=Path(key) if key else None,
        rpc=rpc or setting("rpc") or DEFAULT_RPC,
        program=setting("program"),
    )
    addresses = tuple(bootstrap.split() if isinstance(bootstrap, str) else bootstrap)
    return Account(
        profile,
        SeedSources(addresses, Path(seeds) if seeds else None, setting("seeds_key")),
        config.network.get("faucet") is True,
        policy=_policy(setting("commitment"), setting("priority_fee_max"), setting("rpc_rate_limit")),
    )


def _policy(*settings: object) -> SendPolicy | None:
    if all(value is None for value in settings):
        return None
    from ..ledger.client.policy import parse_policy

    return parse_policy(*settings)
