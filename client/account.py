"""Who acts for a program that does not say so, and on which network.

That of the local network that was opened last, if one is open; else what CYXNODE_* says in the environment, then what
the home's settings files give `submit train`, then `~/.cyxnode` and the local chain: as for the commands.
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
COMMAND = ("submit", "train")  # whose settings the Python API shares


@dataclass(frozen=True, slots=True)
class Account:
    """An identity that buys, and its way onto the network. `faucet` gives it play money, which only local chains do."""

    profile: Profile
    bootstrap: SeedSources
    faucet: bool = False
    policy: SendPolicy | None = field(default=None, kw_only=True)  # None: the default fees and commitment

    @property
    def folder(self) -> Path:
        """Of the identity."""
        return self.profile.home / self.profile.name


surrounding: list[Account] = []  # of the local networks that this process has open, the innermost last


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
    """The account that these words mean; what is None is found as described above. With an `invite` file, or
    CYXNODE_INVITE, the home first joins that network."""
    if surrounding and home is None and rpc is None and invite is None:
        found = surrounding[-1]
    else:
        folder = Path(home) if home is not None else default_home()
        if invite := invite or os.environ.get("CYXNODE_INVITE"):
            from .network.joining import join_network

            join_network(folder, Path(invite))
        found = _settled(folder, rpc)
    profile = found.profile
    profile = replace(profile, name=name or profile.name, program=program or profile.program)
    seeds = replace(found.bootstrap, bootstrap=tuple(bootstrap)) if bootstrap else found.bootstrap
    return Account(profile, seeds, found.faucet if faucet is None else faucet, policy=found.policy)


def _settled(home: Path, rpc: str | None) -> Account:
    config = load_config(home)
    follow_moves(home, config.network.get("rpc", ""))

    def said(name: str) -> Any:
        return os.environ.get(f"CYXNODE_{name.upper()}") or config.get(COMMAND, name)

    key = said("key")
    seeds = said("seeds")
    bootstrap = said("bootstrap") or ()
    profile = Profile(
        home=home,
        name=config.get(COMMAND, "name") or NAME,
        key=Path(key) if key else None,
        rpc=rpc or said("rpc") or DEFAULT_RPC,
        program=said("program"),
    )
    addresses = tuple(bootstrap.split() if isinstance(bootstrap, str) else bootstrap)
    return Account(
        profile,
        SeedSources(addresses, Path(seeds) if seeds else None, said("seeds_key")),
        config.network.get("faucet") is True,
        policy=_policy(said("commitment"), said("priority_fee_max"), said("rpc_rate_limit")),
    )


def _policy(*settings: object) -> SendPolicy | None:
    if all(one is None for one in settings):
        return None
    from ..ledger.client.policy import parse_policy

    return parse_policy(*settings)
