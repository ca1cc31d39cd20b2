"""What one process knows of its network's members: the newest list, and the vouchers that peers have shown."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from ..envelope.identity import KeyPair
from ..limits.members import KEYS_PER_HOME_MAX, VOUCHED_PER_HOME_MAX
from ..messages.members import Voucher
from ..units import NodeId
from .greeting import Standing, is_valid_voucher
from .member_list import Home, MemberList, SignedList, sign_list


class Roster:
    """The `Members` port of a network whose list `signer` signs.

    Until it has received a list, it admits only the signer. Only the founder's bootstrap node has the `signing_key`.
    Each of the `listeners` is called with every newer list.
    """

    has_list = True

    def __init__(
        self,
        genesis: bytes,
        signer: NodeId,
        signed: SignedList | None = None,
        *,
        signing_key: KeyPair | None = None,
        has_faucet: bool = False,
    ) -> None:
        self.genesis = genesis
        self.signer = signer
        self.has_faucet = has_faucet
        self.own_voucher: Voucher | None = None  # The gate of the process's transport sets it.
        self.signed: SignedList | None = None
        self.listeners: list[Callable[[SignedList], None]] = []
        self._signing_key = signing_key
        self._homes: dict[bytes, Home] = {}  # by every listed key
        self._removed: set[bytes] = set()
        self._vouched: dict[NodeId, bytes] = {}  # the home's key for each unlisted key, the oldest first
        self.keep(signed)

    @property
    def founder(self) -> str | None:
        return next(iter(self.names()), None)  # It is enrolled first, and cannot be removed.

    def admits(self, node: NodeId) -> bool:
        return node in self._homes or node in self._vouched or node == self.signer

    def was_removed(self, node: NodeId) -> bool:
        return self.standing(node) == "removed"

    def home_of(self, node: NodeId) -> str | None:
        home = self._homes.get(self._vouched.get(node, node))
        return None if home is None else home.name

    def keys_of(self, name: str) -> frozenset[NodeId]:
        nodes = map(NodeId, (*self._homes, *self._vouched))
        return frozenset(node for node in nodes if self.home_of(node) == name)

    def names(self) -> tuple[str, ...]:
        return () if self.signed is None else tuple(home.name for home in self.signed.content.homes)

    def standing(self, node: NodeId, voucher: Voucher | None = None) -> Standing:
        """Return whether `node` is admitted, and otherwise whether it or the home that it names was removed."""
        if self.admits(node):
            return "admitted"
        was_removed = node in self._removed or (voucher is not None and voucher.home in self._removed)
        return "removed" if was_removed else "unlisted"

    def keep(self, signed: SignedList | None) -> None:
        """Adopt a verified list, if it is newer. A restored founder also keeps the removals that only it knows."""
        if signed is None or (self.signed is not None and signed.version <= self.signed.version):
            return
        if self._signing_key is not None and self.signed is not None:
            merged = signed.content.with_removals_of(self.signed.content)
            if merged != signed.content:
                merged = replace(merged, sequence=merged.sequence_after(signed.content))
                signed = sign_list(merged, self.genesis, self._signing_key)
        self._adopt(signed)

    def start_over(self, signer: NodeId) -> None:
        """Discard the list, because a new invite names another bootstrap node as `signer`."""
        self.signer = signer
        self.signed = None
        self._homes = {}
        self._removed = set()
        self._vouched = {}

    def _adopt(self, signed: SignedList) -> None:
        self.signed = signed
        self._homes = {key: home for home in signed.content.homes for key in home.all_keys}
        self._removed = {key for home in signed.content.removed for key in home.all_keys}
        self._vouched = {node: home for node, home in self._vouched.items() if self._may_vouch(home, node)}
        for listener in tuple(self.listeners):
            listener(signed)

    def publish(self, content: MemberList) -> SignedList:
        """Sign `content` with a higher sequence number, and adopt it. Raises LocalError if it is invalid."""
        assert self._signing_key is not None, "only the founder's node changes the list"
        sequence = max(content.sequence, 1 if self.signed is None else content.sequence_after(self.signed.content))
        signed = sign_list(replace(content, sequence=sequence), self.genesis, self._signing_key)
        self._adopt(signed)
        return signed

    def accept_voucher(self, node: NodeId, voucher: Voucher) -> None:
        """Admit `node` if a listed home vouches for it. The founder's node also lists it, unless it is temporary.

        `node` itself must have presented the voucher, so that no home can claim another's key.
        """
        if not self._may_vouch(voucher.home, node) or not is_valid_voucher(voucher, node, self.signer):
            return
        home = self._homes[voucher.home]
        if self.signed and self._signing_key and not voucher.temporary and len(home.keys) < KEYS_PER_HOME_MAX:
            self.publish(self.signed.content.with_home(replace(home, keys=(*home.keys, node))))
            return
        self._vouched.pop(node, None)
        self._vouched[node] = home.key
        siblings = [sibling for sibling, home_key in self._vouched.items() if home_key == home.key]
        if len(siblings) > VOUCHED_PER_HOME_MAX:
            del self._vouched[siblings[0]]

    def _may_vouch(self, home_key: bytes, node: NodeId) -> bool:
        home = self._homes.get(home_key)
        return home is not None and home.key == home_key and node not in self._homes and node not in self._removed
