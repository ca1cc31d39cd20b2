"""A contract's computed but unpaid instalments, and the one to compute next. Both follow from its stored record."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ....protocol.contract.accounts import NO_DIGEST
from ....protocol.contract.footprint import disk_mb
from ....protocol.contract.money import next_claim_units
from ....protocol.early_stopping import Plateau
from ....protocol.errors import LocalError
from ....protocol.job_kinds import traits
from ....protocol.limits.deal import HISTORY_MAX_BYTES, JUROR_DISK_MIN_BYTES, UNPAID_MAX
from ....protocol.limits.shared import MICRO
from ....protocol.limits.verification import CHECKPOINTS_MAX, REBUILT_KEPT
from ....protocol.messages.queue import QueueEnding
from ....protocol.order import AnswerOrder, ClaimedOrder, TrainOrder, decode_order
from ....protocol.units import JobId
from ...contract import instalments
from ...contract.records import ContractStore, StoredClaim
from ...contract.watcher import FollowedContract
from .drawn_states import discard_drawn_states

DISK_MARGIN = 2  # After the next instalment, there must still be room to show a claim's states to its jury.


class GiveUp(Exception):
    """The worker must close the contract early. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Instalment:
    """The part of a contract after its first `done` units, which end with the claim `previous`.

    `order` extends to the end of the contract, but at most `units` of it are computed.
    """

    job: JobId
    done: int
    order: ClaimedOrder
    units: int
    previous: StoredClaim | None

    @property
    def checkpoints(self) -> bytes:
        """The name of this instalment's checkpoint file."""
        return self.job + (self.done.to_bytes(4, "big") if self.done else b"")


class Backlog:
    """The instalments of one contract. The worker's loop adds them, and payments remove them."""

    def __init__(self, records: ContractStore, followed: FollowedContract, min_units: int) -> None:
        self._records = records
        self._followed = followed
        self.job = followed.contract.job
        self.order = instalments.claimed_order(decode_order(records.of(self.job).order))
        self.min_units = min_units  # The shortest claim that is worth making.
        self.plateau: Plateau | UnsetType = UNSET  # what `patience` has counted
        if isinstance(self.order, TrainOrder):
            record = records.of(self.job)  # After a full disk, its plateau may be older than that of a claim.
            plateaus = (record.plateau, self.order.plateau, *(entry.claim.plateau for entry in record.claims))
            self.plateau = max((one for one in plateaus if one), key=lambda one: one.step, default=UNSET)
        self.first_units = 0  # If not 0, instalments begin with this length and grow with the stake.
        self.stop_reason = ""  # Why no further instalment begins.
        self.has_unfinished = True  # Whether an instalment has begun, as it may have before a restart.

    def claims(self) -> dict[int, StoredClaim]:
        """Return the unpaid claims, the oldest first, by the contract's paid units after each."""
        contract = self._followed.contract
        units = contract.paid_units
        claims = {}
        for stored_claim in self._records.of(self.job).claims_after(contract.result):
            units += stored_claim.claim.charged
            claims[units] = stored_claim
        return claims

    def find(self, digest: bytes) -> StoredClaim:
        if (stored_claim := self._records.of(self.job).find(digest)) is None:
            raise GiveUp("this node has no record of its own claim")
        return stored_claim

    def paid_claim(self) -> StoredClaim | None:
        digest = self._followed.contract.result
        return None if digest == NO_DIGEST else self.find(digest)

    def is_last(self, units: int, stored_claim: StoredClaim) -> bool:
        """Return whether the order ends with the claim after which `units` are paid."""
        return instalments.is_last(self.order, units - stored_claim.claim.charged, stored_claim.claim)

    def note_plateau(self, plateau: Plateau) -> None:
        """Store what `patience` has counted, since a restarted worker does not repeat earlier evaluations."""
        if plateau != self.plateau:
            self.plateau = plateau
            with suppress(LocalError):  # A full disk must not end the work.
                self._records.update(self.job, plateau=plateau)

    def result_ending(self) -> tuple[QueueEnding, str, int | None] | None:
        """Return how the job has ended, why, and its validation loss. It is None until the job's last claim is paid."""
        contract = self._followed.contract
        if (paid_claim := self._records.of(self.job).find(contract.result)) is None:
            return None
        claim = paid_claim.claim
        if not self.is_last(contract.paid_units, paid_claim):
            return None
        is_last_step_returned = getattr(self.order, "result", None) != "best"
        validation_micro = claim.evaluations[-1][1] if claim.evaluations and is_last_step_returned else None
        if instalments.stops_early(self.order, paid_claim.total_units, claim.plateau):
            return "stopped early", str(claim.plateau), validation_micro
        return "failed" if claim.ended else "completed", claim.ended, validation_micro

    def next_to_claim(self) -> Instalment:
        return self._instalment(self._followed.contract.paid_units, self.paid_claim())

    def next_to_compute(self) -> Instalment | None:
        claims = self.claims()
        done = max(claims, default=self._followed.contract.paid_units)
        newest = claims.get(done) or self.paid_claim()
        has_ended = newest is not None and (self.is_last(done, newest) or newest.claim.ended)
        return None if has_ended or (self.stop_reason and not self.has_unfinished) else self._instalment(done, newest)

    def _instalment(self, done: int, previous: StoredClaim | None) -> Instalment:
        order = instalments.instalment_order(self.order, done, None if previous is None else previous.claim)
        if isinstance(order, TrainOrder):
            order = replace(order, plateau=self.plateau)
        terms = self._followed.contract.terms
        units = self.first_units or terms.instalment
        if self.first_units and previous is not None:
            units = next_claim_units(terms, previous.claim.units, self._records.chain.config)
        units = order.units if isinstance(order, AnswerOrder) else min(order.units, units)
        return Instalment(self.job, done, order, units, previous)

    def why_full(self, checkpoints_bytes: int) -> str:
        """Return why no instalment can be added to the unpaid ones, or an empty string.

        `checkpoints_bytes` is the owner's limit for this job's checkpoint files, or 0. The files are counted with the
        largest size that they can have.
        """
        claims = [stored_claim.claim for stored_claim in self.claims().values()]
        if len(claims) >= UNPAID_MAX:
            return f"{len(claims)} instalments wait for their payment"
        data = self._records.data_for(self._records.of(self.job))
        kind = self.order.kind
        newest = claims[-1]
        state_bytes = data.blobs.size(newest.state or newest.result) or 0
        saved_bytes = sum(data.blobs.size(cid) or 0 for cid in newest.saved)
        needed_bytes = MICRO * disk_mb(kind, 0, -(-state_bytes // MICRO), newest.units, -(-saved_bytes // MICRO))
        if data.store.room() < DISK_MARGIN * needed_bytes + JUROR_DISK_MIN_BYTES:
            return "the disk has no room for another instalment"
        states = sum(min(claim.units, CHECKPOINTS_MAX + len(claim.saved)) + 1 + REBUILT_KEPT for claim in claims)
        if traits(kind).has_weights and 0 < checkpoints_bytes < states * state_bytes + needed_bytes:
            return "--max-disk leaves no room for the checkpoints of another instalment"
        return ""

    async def with_history(self, stored_claim: StoredClaim) -> StoredClaim:
        """Attach the history of paid claims, which the jurors and the buyer need, to the oldest unpaid claim."""
        if (paid_claim := self.paid_claim()) is None or stored_claim.history:
            return stored_claim
        contract = self._followed.contract
        store = self._records.data_of(self.job, contract.requester).blobs
        blob = (paid_claim.history and await store.view(paid_claim.history)) or b""
        earlier = instalments.read_history(blob, paid_claim.claim.previous or NO_DIGEST)
        approvals = tuple(approval for approval in paid_claim.approvals if approval.juror in contract.signers)
        history = instalments.encode_history((*earlier, replace(paid_claim, approvals=approvals).approved))
        if len(history) > HISTORY_MAX_BYTES:
            raise GiveUp("the contract has too many claims")
        stored_claim = replace(stored_claim, history=await store.put(history, until_ms=self._records.kept_until_ms()))
        self._records.hold(self.job, stored_claim)
        return stored_claim

    def drop_superseded(self) -> None:
        """Delete what the last payment has made obsolete. The newest claim stays even if a restore has cut it off."""
        contract = self._followed.contract
        if contract.claim is None:
            discard_drawn_states(self._records.chain.party.journal, self._records.data.store, self.job)
        kept_claims = contract.claim, self._records.of(self.job).newest_claim
        self._records.drop_superseded(self.job, contract.result, *(claim.digest for claim in kept_claims if claim))

    def drop_unpaid(self) -> None:
        """Forget all unpaid instalments, so that they are computed again."""
        record = self._records.of(self.job)
        unpaid_claims = self.claims().values()
        unpaid_cids = {cid for stored_claim in unpaid_claims for cid in stored_claim.claim.saved}
        claims = tuple(stored_claim for stored_claim in record.claims if stored_claim not in unpaid_claims)
        self._records.update(
            self.job, claims=claims, saved=tuple(cid for cid in record.saved if cid not in unpaid_cids)
        )
