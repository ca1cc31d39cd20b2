"""Answers the scheduler's questions about the owner's consent to scripts."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ....protocol.members.greeting import is_valid_voucher
from ....protocol.messages.members import Voucher
from ....protocol.messages.trade import Decline, Reason
from ....protocol.units import NodeId
from .grants import ScriptGrants
from .lending import Loans

NO_MEMBER_LIST = "scripts need a network with a member list, as `cyxnode network create` and `cyxnode up --local` make"
REFUSAL_MAX_CHARS = 256
_DEFAULT_IDENTITY = "node"


@dataclass(frozen=True, slots=True)
class OwnerConsent:
    """The `ScriptConsent` port of a real node. `grants` is None on a network without a member list."""

    grants: ScriptGrants | None
    read_time_limit_s: Callable[[], int]
    obstacle: str = ""  # why this node runs nobody's scripts

    @property
    def time_limit_s(self) -> int:
        return self.read_time_limit_s()

    def why_refused(self, buyer: NodeId) -> Decline | None:
        grants = self.grants
        if grants is None:
            return Decline(Reason.CONSENT, NO_MEMBER_LIST)
        if obstacle := self.obstacle or grants.network_obstacle:
            return Decline(Reason.CONSENT, obstacle)
        name = grants.roster.home_of(buyer)
        home = next((home for home in grants.homes if home.name == name), None)
        if home is None:
            hint = "it runs scripts only for homes on the member list, and does not know the buyer's"
            return Decline(Reason.CONSENT, hint)
        if grants.is_allowed(home):
            return None
        refusal = "its owner has not allowed your scripts, and can do so with `cyxnode up {}`"
        option = f"--scripts-from {shlex.quote(home.name)}"
        if grants.folder.name != _DEFAULT_IDENTITY:
            option = f"--name NAME {option}"  # Peers never see the name of an identity.
        text = refusal.format(option)
        hint = text if len(text) <= REFUSAL_MAX_CHARS else refusal.format("--scripts-from HOME")
        return Decline(Reason.SCRIPTS_NOT_ALLOWED, hint)

    def is_vouched(self, buyer: NodeId, voucher: Voucher | None) -> bool:
        """Check the voucher itself, since the founder signs the list and could add any key to an allowed home."""
        grants = self.grants
        if grants is None or voucher is None or self.obstacle:
            return False
        is_allowed = any(home.key == voucher.home and grants.is_allowed(home) for home in grants.homes)
        return is_allowed and is_valid_voucher(voucher, buyer, grants.roster.signer)

    def lent_folders(self, buyer: NodeId, voucher: Voucher | None) -> dict[str, Path]:
        if self.grants is None or voucher is None or not self.is_vouched(buyer, voucher):
            return {}
        homes = (home for home in self.grants.homes if home.key == voucher.home)
        return Loans(self.grants).to_home(next(homes))
