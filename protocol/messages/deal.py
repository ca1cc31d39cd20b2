"""The direct messages between a contract's buyer, worker and jurors: order, progress, claims and verdicts.

Blob requests have no envelope, because the stream authenticates the peer and they never serve as evidence.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..early_stopping import Plateau
from ..limits.compute import EVALUATIONS_MAX, LEARNING_RATE_NANO_MAX, METRICS_MAX, SAVED_MAX
from ..limits.data import ATTACHED_BLOBS_MAX, ATTACHED_MAX_BYTES, RANGE_CHUNKS, STORED_MAX_BYTES
from ..limits.deal import CLAIM_MAX_BYTES, LOSSES_MAX, MOMENTS_MAX, PROOF_MAX, UNPAID_MAX, WORK_REPORT_MAX_BYTES
from ..limits.shared import SPEC_MAX_BYTES
from ..limits.trade import UNITS_MAX
from ..limits.verification import SLICES_MAX
from ..probe import PROBE_BYTES
from ..tree import Part
from ..units import Bytes32, CidText
from .fields import Count, Evidence, JobMessage, Message, Micro, Ppm, Sig, Text, UInt53

Leaf = Annotated[int, Meta(ge=0, le=UNITS_MAX)]  # 0 is the first state; unit n leads from leaf n - 1 to leaf n
PaymentState = Literal["working", "no jurors", "no funds", "refused"]
Metrics = Annotated[tuple[Micro, ...], Meta(max_length=METRICS_MAX)]
Evaluation = Annotated[tuple[Micro, ...], Meta(min_length=2, max_length=1 + METRICS_MAX)]  # a step, then its Metrics


class OrderRequest(JobMessage, frozen=True):
    """A request for a job's order, from the winner of its auction or from a selected juror."""

    award: Evidence = b""  # the Award's envelope; a juror leaves it out, since the chain says who is drawn


class OrderAnswer(Message, frozen=True):
    """The encoded order, whose SHA-256 is public."""

    order: Annotated[bytes, Meta(max_length=SPEC_MAX_BYTES)]
    blobs: Annotated[
        tuple[Annotated[bytes, Meta(max_length=ATTACHED_MAX_BYTES)], ...], Meta(max_length=ATTACHED_BLOBS_MAX)
    ] = ()
    """The order's smallest blobs, for a winner. Downloading each would take three round trips."""


class Started(JobMessage, frozen=True):
    """Tells the buyer by which transaction the worker has started the contract."""

    transaction: Annotated[str, Meta(max_length=96)]  # its signature in base58; empty where no server has confirmed it


class Moment(Message, frozen=True):
    """A sample of the progress after one step. Metrics are in the captured graph's order, with the loss first."""

    progress_ppm: Ppm
    step: Count
    epoch: Count
    batch_micro: Metrics  # the metrics of one batch; empty for inference
    validation_micro: Metrics  # empty unless an evaluation was due
    learning_rate_nano: Annotated[int, Meta(ge=0, le=LEARNING_RATE_NANO_MAX)]
    epoch_micro: Metrics | UnsetType = UNSET  # means over the epoch's steps, where an epoch or a training ended
    elapsed_ms: UInt53 | UnsetType = UNSET  # the worker's training time so far


class Progress(JobMessage, frozen=True):
    """A worker's progress report, which only its buyer gets.

    It has the ends of epochs that the buyer has not received yet, followed by the current state.
    """

    step_time_us: Count
    moments: Annotated[tuple[Moment, ...], Meta(min_length=1, max_length=MOMENTS_MAX)]


class PublicProgress(JobMessage, frozen=True):
    """What a worker gossips about a job. It says nothing about the model or the data."""

    sent_at_ms: UInt53
    progress_ppm: Ppm
    ends_in_ms: UInt53 | None  # the time that the remaining steps take; None until the speed is measured


class Cancel(JobMessage, frozen=True):
    """The buyer's request to stop. The worker claims the completed work and closes the contract."""


class Stopping(JobMessage, frozen=True):
    """The answer to a Cancel. Both counts are 0 if the job has not begun, and are of this contract's units.

    `last_units` exceeds `computed_units` if the worker goes on until its claim pays for the jurors.
    """

    computed_units: Leaf = 0
    last_units: Leaf = 0


class ByStep(Message, frozen=True):
    """The checkpoints and evaluations of one instalment: those of `save_steps`, `eval_steps`, step 0 and the end."""

    saved: Annotated[tuple[CidText, ...], Meta(max_length=SAVED_MAX)] = ()
    """A blob for each of its `TrainOrder.saved_steps`: see `saved_weights.py`."""
    evaluations: Annotated[tuple[Evaluation, ...], Meta(max_length=EVALUATIONS_MAX)] = ()
    """Validation metrics, for a buyer that missed the progress reports. Jurors do not check them."""
    plateau: Plateau | UnsetType = UNSET  # what the order's `patience` has counted so far


class ClaimFile(Message, frozen=True):
    """The description of one instalment's work. Its SHA-256 is the claim's digest on the chain."""

    spec_hash: Bytes32
    units: Leaf
    charged: Leaf  # the units that the chain pays: see `instalments.units_charged`
    root: Bytes32  # Merkle root of all leaves (`tree.Tree`), from the first state to the last unit
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)]  # float32, little-endian, at evenly spread leaves
    result: CidText  # weights, outputs, or answers
    result_bytes: UInt53
    ended: Text  # why it stopped before the instalment's last unit; else empty
    report: Annotated[bytes, Meta(max_length=WORK_REPORT_MAX_BYTES)] | UnsetType = UNSET  # an encoded WorkReport
    report_signature: Sig | UnsetType = UNSET  # the worker's, over `receipt3.report_statement`
    reference_entries: UInt53 | UnsetType = UNSET  # the reference of a training job: see `dead_steps.py`
    previous: Bytes32 | UnsetType = UNSET  # the digest of the paid claim that it continues
    state: CidText | UnsetType = UNSET  # the concatenated parts of the last state, if training steps remain
    fault: Literal["order"] | UnsetType = UNSET  # the next unit fails or is dead, so the job ends here
    by_step: ByStep | UnsetType = UNSET  # absent if it would be empty
    # With a 16th field msgspec would write a longer map header, and receipts would refuse every claim as not canonical.

    @property
    def saved(self) -> tuple[str, ...]:
        return (self.by_step or ByStep()).saved

    @property
    def evaluations(self) -> tuple[tuple[int, ...], ...]:
        return (self.by_step or ByStep()).evaluations

    @property
    def plateau(self) -> Plateau | UnsetType:
        return (self.by_step or ByStep()).plateau


class Approval(Message, frozen=True):
    """A juror's signature over `statements.approval_message`."""

    juror: Bytes32
    signature: Sig


class ApprovedClaim(Message, frozen=True):
    """A paid claim with its evidence. A contract's history is a blob with a list of these, the oldest first."""

    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]  # an encoded ClaimFile
    number: Count
    approvals: Annotated[tuple[Approval, ...], Meta(max_length=7)]  # none where the work is sold unverified
    acceptance: Sig | UnsetType = UNSET
    """The buyer's signature in place of approvals. It covers the units charged up to and including this claim."""


class Update(JobMessage, frozen=True):
    """The worker tells the buyer that the contract has changed on the chain, or why it is about to close it."""

    reason: Text = ""
    opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()  # the jurors' envelopes, of a failed claim


class UnpaidRequest(JobMessage, frozen=True):
    """The buyer asks its worker which instalments are computed but not paid, and why. The answer is an Unpaid."""


class UnpaidInstalment(Message, frozen=True):
    """An instalment that is computed but not paid."""

    units: Count  # the contract's paid units after this instalment
    digest: Bytes32
    accepted: bool  # whether the worker has the buyer's signature for it


class Unpaid(JobMessage, frozen=True):
    """A contract's unpaid instalments, the oldest first, and what keeps the oldest from being paid."""

    state: PaymentState
    reason: Text = ""
    instalments: Annotated[tuple[UnpaidInstalment, ...], Meta(max_length=UNPAID_MAX)] = ()
    opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()  # the jurors' envelopes, of a refused claim
    closes_at_ms: UInt53 = 0  # when the worker gives up a refused claim
    device: Text = ""  # the hardware that computed a refused claim; each opinion names its juror's


class Acceptance(Message, frozen=True):
    """The buyer's signature over `statements.acceptance_message` for the `units` of an UnpaidInstalment."""

    units: Count
    signature: Sig


class AcceptRequest(JobMessage, frozen=True):
    """The buyer agrees to pay for instalments without verification. The answer is an Unpaid."""

    acceptances: Annotated[tuple[Acceptance, ...], Meta(min_length=1, max_length=UNPAID_MAX)]


class ClaimRequest(JobMessage, frozen=True):
    """The buyer asks the worker or a signer for a paid claim. The answer is a Claimed."""

    digest: Bytes32


class Claimed(JobMessage, frozen=True):
    """A paid claim, with the approvals that the sender has."""

    claim: ApprovedClaim
    history: CidText | UnsetType = UNSET  # the blob with the earlier claims
    former_opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()  # only for claims before release 0.4.0


class ComputedRequest(JobMessage, frozen=True):
    """In a group, the buyer's home asks the worker for its newest result, paid or not. The answer is a Computed."""


class Computed(JobMessage, frozen=True):
    """The result after a contract's first `units`. Nothing binds the worker to claim this very result."""

    units: Leaf
    result: CidText
    result_bytes: UInt53


class Summons(JobMessage, frozen=True):
    """The worker asks a juror to verify the open claim. The juror sends keepalives, and at last an Opinion."""

    number: Count
    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]
    history: CidText | UnsetType = UNSET  # the blob with the earlier claims


class PrefetchRequest(JobMessage, frozen=True):
    """A worker asks a juror of a small group to download the job's frozen weights before the first claim."""


class JurorKeepalive(JobMessage, frozen=True):
    """A keepalive that a juror sends every few seconds while it verifies a claim."""


class Opinion(JobMessage, frozen=True):
    """A juror's verdict on a claim.

    Only "valid" comes with a signature and counts on the chain. "unavailable" means that data did not arrive or the
    juror's machine failed, so the juror may be asked again. "postponed" means that it will verify the claim once its
    device is free.
    """

    number: Count  # the claim's number
    status: Literal["valid", "invalid", "inconclusive", "unavailable", "postponed"]
    reason: Text = ""
    signature: Annotated[bytes, Meta(max_length=64)] = b""  # over `statements.approval_message`
    probe: Annotated[bytes, Meta(max_length=PROBE_BYTES)] = b""  # see `probe.py`


class ShowRequest(JobMessage, frozen=True):
    """A juror asks for parts of a state. In an inference job, WEIGHTS holds the response and the others are empty."""

    leaf: Leaf
    parts: Annotated[tuple[Part, ...], Meta(min_length=1, max_length=5)]
    slices: Annotated[bytes, Meta(max_length=4 * SLICES_MAX)] = b""  # see `evidence/slices.py`; empty: the parts whole
    offset: UInt53 | UnsetType = UNSET  # the bytes of the first part that have already arrived, and are left out


class PartHeader(Message, frozen=True):
    """The header of one requested part of a state, followed by `size` bytes.

    `parts` are the hashes of all parts of the state. With `gradient` and `loss` they form its leaf (`tree.PartHashes`),
    and `proof` connects that leaf to the claim's root. Empty frames are sent until the part is ready.
    """

    size: Annotated[int, Meta(ge=-1, le=2**53)]  # -1 if this part and all others are unavailable
    parts: Annotated[tuple[Bytes32, ...], Meta(max_length=4)]
    proof: Annotated[tuple[Bytes32, ...], Meta(max_length=PROOF_MAX)]
    gradient: Annotated[bytes, Meta(max_length=32)] = b""
    loss: Annotated[bytes, Meta(max_length=4)] = b""


class AcceptAnswer(JobMessage, frozen=True):
    """The buyer's signature over `statements.acceptance_message` for these units."""

    units: Count
    signature: Sig


class DataRequest(Message, frozen=True):
    """A request for one of a job's blobs, from its buyer, worker or a juror."""

    cid: CidText
    job: Bytes32
    leaves: bool  # whether to send the chunk hashes, which a resumed download already has


class DataStatus(IntEnum):
    """The status of a blob request."""

    GRANTED = 0
    REFUSED = 1  # the peer has no role in that job, or the blob does not belong to it
    ABSENT = 2
    BUSY = 3  # too many concurrent requests; retry later


class DataAnswer(Message, frozen=True):
    """The response to a DataRequest. If it is granted, any requested chunk hashes follow in further frames."""

    given: DataStatus
    size: Annotated[int, Meta(ge=0, le=STORED_MAX_BYTES)]  # in bytes; 0 unless the request is granted


class DataRange(Message, frozen=True):
    """A request for a range of 256 KiB chunks, each of which is sent as one frame.

    Requests may be pipelined. One stream carries at most as many chunks as the blob has.
    """

    first: Count
    count: Annotated[int, Meta(ge=1, le=RANGE_CHUNKS)]
