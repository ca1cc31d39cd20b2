"""Tracks a contract's unpaid instalments: why they wait, what jurors have refused, and what the buyer has accepted.

Refusals and acceptances are in the journal, so a restarted worker neither repeats a refused claim nor needs its buyer.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgspec
import trio
from msgspec.structs import replace

from ....protocol import stored
from ....protocol.causes import shortened
from ....protocol.contract.statements import acceptance_message
from ....protocol.envelope.identity import verify
from ....protocol.errors import LocalError, Refusal
from ....protocol.messages.deal import Acceptance, PaymentState, Unpaid, UnpaidInstalment
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId, base58
from ...contract.records import ContractStore
from ...contract.watcher import FollowedContract
from ..training.backlog import Backlog
from ..training.changes import Changes
from ..training.progress import ProgressReporter

PREFIX = b"unpaid/"


class ClaimRefusal(msgspec.Struct, frozen=True):
    """Records that at least one juror has refused the claim with this digest."""

    digest: bytes
    reason: str
    device: str  # The worker's hardware.
    opinions: tuple[bytes, ...] = ()  # The jurors' envelopes.
    closes_at_ms: int = 0  # When the worker gives the claim up. It is 0 while a majority may still approve.

    def report(self, job: JobId, instalments: tuple[UnpaidInstalment, ...] = ()) -> Unpaid:
        return Unpaid(job, "refused", self.reason, instalments, self.opinions, self.closes_at_ms, self.device)


class UnpaidRecord(msgspec.Struct, frozen=True):
    acceptances: tuple[tuple[int, bytes], ...] = ()  # The buyer's signatures, each after the units that it covers.
    refusal: ClaimRefusal | None = None


def read_unpaid_record(journal: Journal, job: JobId) -> UnpaidRecord:
    if value := journal.get(PREFIX + job):
        return stored.decode(value, UnpaidRecord, f"the journal's record of the unpaid work of contract {base58(job)}")
    return UnpaidRecord()


def prune_unpaid_records(records: ContractStore) -> None:
    """Delete the refusals and acceptances of contracts whose own record has expired."""
    journal = records.chain.party.journal
    for key, _ in list(journal.items(PREFIX)):
        if records.get(JobId(key.removeprefix(PREFIX))) is None:
            with suppress(LocalError):  # a full disk
                journal.note(key, b"")


class UnpaidWork:
    """The instalments of one contract that are computed but not paid. `state` and `reason` say why they wait."""

    def __init__(
        self,
        records: ContractStore,
        followed: FollowedContract,
        backlog: Backlog,
        progress: ProgressReporter,
        changes: Changes,
    ) -> None:
        self._records = records
        self._followed = followed
        self._progress = progress
        self._job = followed.contract.job
        self._journal = records.chain.party.journal
        self._record = read_unpaid_record(self._journal, self._job)
        self._backlog = backlog
        self._changes = changes
        self._verification = 0, trio.CancelScope()
        self.state: PaymentState = "working"
        self.reason = ""

    @property
    def reported_state(self) -> PaymentState:
        """The state that others are told. Jurors give no verdict while the chain is off, and are then not missing."""
        return "working" if self.state == "no jurors" and self._records.chain.is_unreachable else self.state

    @property
    def reported_reason(self) -> str:
        return self.reason if self.reported_state == self.state else ""

    def report(self) -> Unpaid:
        """Return the answer to the buyer's question about its unpaid instalments."""
        signatures = dict(self._record.acceptances)
        instalments = tuple(
            UnpaidInstalment(units, stored_claim.digest, units in signatures)
            for units, stored_claim in self._backlog.claims().items()
        )
        if (refusal := self.refusal) is not None and refusal.closes_at_ms:
            return refusal.report(self._job, instalments)
        return Unpaid(self._job, self.reported_state, shortened(self.reported_reason), instalments)

    def set_state(self, state: PaymentState, reason: str = "", opinions: tuple[bytes, ...] = ()) -> bool:
        """Tell the buyer why the payment waits, and return whether that has changed."""
        if (state, reason) == (self.state, self.reason):
            return False
        self.state = state
        self.reason = reason
        self._progress.set_explanation(reason, opinions)
        self._changes.notify()
        return True

    # refusals ---------------------------------------------------------------------------------------------------------

    @property
    def refusal(self) -> ClaimRefusal | None:
        """The refusal of the open claim, if there is one."""
        claim = self._followed.contract.claim
        refusal = self._record.refusal
        return refusal if claim is not None and refusal is not None and refusal.digest == claim.digest else None

    def set_refusal(self, refusal: ClaimRefusal | None) -> None:
        if refusal != self._record.refusal:
            self._record = replace(self._record, refusal=refusal)
            with suppress(LocalError):  # A full disk must not end a claim that can still be paid.
                self._journal.put(PREFIX + self._job, stored.encode(self._record))

    # acceptances ------------------------------------------------------------------------------------------------------

    def acceptance(self, units: int) -> bytes:
        """Return the buyer's signature for the instalment that ends at `units`, or empty bytes."""
        return dict(self._record.acceptances).get(units, b"")

    def until_accepted(self, units: int) -> trio.CancelScope:
        """Return a scope that is cancelled when the buyer accepts the instalment that ends at `units`."""
        self._verification = units, trio.CancelScope()
        return self._verification[1]

    def accept(self, acceptances: Sequence[Acceptance]) -> None:
        """Store the buyer's signatures durably, skipping those for paid units. Raise Refusal if any is unusable."""
        contract = self._followed.contract
        if not contract.terms.min_jury:
            raise Refusal("this contract has no jury, so its claims are paid without a signature")
        claims = self._backlog.claims()
        signatures = dict(self._record.acceptances)
        for acceptance in acceptances:
            units = acceptance.units
            if units <= contract.paid_units or units in signatures:
                continue
            if units not in claims:
                raise Refusal(f"no computed instalment ends at unit {units}")
            message = acceptance_message(*self._records.chain.network, contract, units)
            if not verify(contract.requester, message, acceptance.signature):
                raise Refusal(f"the signature for {units} units is not the buyer's")
            signatures[units] = acceptance.signature
        if len(signatures) == len(self._record.acceptances):
            return
        record = replace(self._record, acceptances=tuple(signatures.items()))
        try:
            self._journal.put(PREFIX + self._job, stored.encode(record))
        except LocalError:
            raise Refusal("the worker cannot store the signatures, since its disk is full") from None
        self._record = record
        units, scope = self._verification
        if units in signatures:
            scope.cancel()
