"""Between the parties of a contract, peer to peer: the order, how the work goes, the claim, and what jurors find.

Blobs are asked for without an envelope: the stream says who is at its other end, and nobody shows that to a third.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..limits.compute import EVALUATIONS_MAX, LEARNING_RATE_NANO_MAX, METRICS_MAX, SAVED_MAX
from ..limits.data import RANGE_CHUNKS, STORED_MAX_BYTES
from ..limits.deal import CLAIM_MAX_BYTES, LOSSES_MAX, MOMENTS_MAX, PROOF_MAX, WORK_REPORT_MAX_BYTES
from ..limits.shared import SPEC_MAX_BYTES
from ..limits.trade import UNITS_MAX
from ..limits.verification import SLICES_MAX
from ..probe import PROBE_BYTES
from ..units import Bytes32, CidText
from .fields import Count, Evidence, JobMessage, Message, Micro, Ppm, Sig, Text, UInt53

Leaf = Annotated[int, Meta(ge=0, le=UNITS_MAX)]  # 0 is the first state; unit n leads from leaf n - 1 to leaf n
PartName = Literal["w", "m", "v", "b", "g", "s"]
"""`tree.Part`. An answer to a prompt is the part 'w' of its leaf, and the others are empty."""
Metrics = Annotated[tuple[Micro, ...], Meta(max_length=METRICS_MAX)]
Evaluation = Annotated[tuple[Micro, ...], Meta(min_length=2, max_length=1 + METRICS_MAX)]  # a step, then its Metrics


class OrderRequest(JobMessage, frozen=True):
    """Who was awarded the job, or is drawn to judge it, asks for what is to be computed."""

    award: Evidence = b""  # the Award's envelope; a juror leaves it out, since the chain says who is drawn


class OrderAnswer(Message, frozen=True):
    """The encoded order, whose sha256 everybody knows."""

    order: Annotated[bytes, Meta(max_length=SPEC_MAX_BYTES)]


class Started(JobMessage, frozen=True):
    """The worker has bound itself on the chain, by this transaction."""

    transaction: Annotated[str, Meta(max_length=96)]  # its signature in base58; empty where no server has confirmed it


class Moment(Message, frozen=True):
    """How the work stood after a step. Metrics come in the order of the program's: the loss first."""

    progress_ppm: Ppm
    step: Count
    epoch: Count
    batch_micro: Metrics  # of one batch; none of answers
    validation_micro: Metrics  # held out; only where an evaluation was due
    learning_rate_nano: Annotated[int, Meta(ge=0, le=LEARNING_RATE_NANO_MAX)]
    epoch_micro: Metrics | UnsetType = UNSET  # means over the epoch's steps, where an epoch or a training ended
    elapsed_ms: UInt53 | UnsetType = UNSET  # the worker's training time so far


class Progress(JobMessage, frozen=True):
    """How the work goes: from the worker to the buyer, and now and then to whoever listens on the job's topic. The ends
    of epochs that the buyer has not heard of, and how it stands now."""

    sent_at_ms: UInt53
    step_time_us: Count
    moments: Annotated[tuple[Moment, ...], Meta(min_length=1, max_length=MOMENTS_MAX)]


class Cancel(JobMessage, frozen=True):
    """The buyer wants no more. The worker claims what it has done, and closes the contract."""


class ByStep(Message, frozen=True):
    """What an instalment of a training has brought for `save_steps` and `eval_steps`."""

    saved: Annotated[tuple[CidText, ...], Meta(max_length=SAVED_MAX)] = ()
    """A blob for each of its `TrainOrder.saved_steps`: see `saved_weights.py`."""
    evaluations: Annotated[tuple[Evaluation, ...], Meta(max_length=EVALUATIONS_MAX)] = ()
    """For a buyer that was away. No juror checks them."""


class ClaimFile(Message, frozen=True):
    """What the worker has done in one instalment. Its sha256 is the digest on the chain."""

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
    reference_entries: UInt53 | UnsetType = UNSET
    """Of a training, see `dead_steps.py`."""
    previous: Bytes32 | UnsetType = UNSET  # the digest of the paid claim that it continues
    state: CidText | UnsetType = UNSET  # of a training that has steps left: the parts of its last state, joined
    fault: Literal["order"] | UnsetType = UNSET  # the next unit fails or is dead, so the job ends here
    by_step: ByStep | UnsetType = UNSET  # absent if it would be empty
    # With a 16th field msgspec would write a longer map header, and receipts would refuse every claim as not canonical.

    @property
    def saved(self) -> tuple[str, ...]:
        return (self.by_step or ByStep()).saved

    @property
    def evaluations(self) -> tuple[tuple[int, ...], ...]:
        return (self.by_step or ByStep()).evaluations


class Approval(Message, frozen=True):
    """A juror's signature over `statements.approval_message`."""

    juror: Bytes32
    signature: Sig


class ApprovedClaim(Message, frozen=True):
    """A paid claim with its evidence. A contract's history is a blob with a list of these, the oldest first."""

    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]  # an encoded ClaimFile
    number: Count
    approvals: Annotated[tuple[Approval, ...], Meta(max_length=7)]  # none where the work is sold unverified


class Update(JobMessage, frozen=True):
    """The worker tells the buyer that the contract has changed on the chain, or why it is about to close it."""

    reason: Text = ""
    opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()  # the jurors' envelopes, of a failed claim


class ClaimRequest(JobMessage, frozen=True):
    """The buyer asks the worker or a signer for a paid claim. The answer is a Claimed."""

    digest: Bytes32


class Claimed(JobMessage, frozen=True):
    """A paid claim, with the approvals that the sender has."""

    claim: ApprovedClaim
    history: CidText | UnsetType = UNSET  # of the claims before it
    former_opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()  # of a claim from before release 0.4.0


class Summons(JobMessage, frozen=True):
    """The worker asks a juror to verify the open claim. The answer is a stream of Looking, and at last an Opinion."""

    number: Count
    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]
    history: CidText | UnsetType = UNSET  # of the claims before it


class Looking(JobMessage, frozen=True):
    """The juror is at work: a sign of life, every few seconds."""


class Opinion(JobMessage, frozen=True):
    """What a juror found. Only a valid claim is signed; nothing else counts on the chain. After `unavailable` the
    juror may be asked again: something did not arrive, or its own machine failed."""

    number: Count  # of the claim
    status: Literal["valid", "invalid", "inconclusive", "unavailable"]
    reason: Text = ""
    signature: Annotated[bytes, Meta(max_length=64)] = b""  # over `statements.approval_message`
    probe: Annotated[bytes, Meta(max_length=PROBE_BYTES)] = b""  # see `probe.py`


class ShowRequest(JobMessage, frozen=True):
    """A juror asks for parts of a state."""

    leaf: Leaf
    parts: Annotated[tuple[PartName, ...], Meta(min_length=1, max_length=5)]
    slices: Annotated[bytes, Meta(max_length=4 * SLICES_MAX)] = b""  # see `evidence/slices.py`; empty: the parts whole


class Shown(Message, frozen=True):
    """One for each part that was asked for; `size` bytes follow. `parts` are the hashes of all parts of this state,
    which give its leaf with `gradient` and `loss` (`tree.PartHashes`); `proof` leads from there to the claim's root.
    Until it is ready, empty frames come."""

    size: Annotated[int, Meta(ge=-1, le=2**53)]  # -1: not shown, nor is any other part
    parts: Annotated[tuple[Bytes32, ...], Meta(max_length=4)]
    proof: Annotated[tuple[Bytes32, ...], Meta(max_length=PROOF_MAX)]
    gradient: Annotated[bytes, Meta(max_length=32)] = b""
    loss: Annotated[bytes, Meta(max_length=4)] = b""


class AcceptAnswer(JobMessage, frozen=True):
    """The buyer's signature over `statements.acceptance_message` for these units."""

    units: Count
    signature: Sig


class DataRequest(Message, frozen=True):
    """A party or a juror of a job asks for a blob of it."""

    cid: CidText
    job: Bytes32
    leaves: bool  # whether to send them: who goes on with a blob has them already


class Given(IntEnum):
    """Whether a blob is given, and if not, why."""

    YES = 0
    REFUSED = 1  # the asker has no part in that job, or the job no need of that blob
    ABSENT = 2
    BUSY = 3  # too many ask at once: later


class DataAnswer(Message, frozen=True):
    """If it is given and they were asked for, frames with the leaves follow: the sha256 of each chunk."""

    given: Given
    size: Annotated[int, Meta(ge=0, le=STORED_MAX_BYTES)]  # bytes; 0 when it is not given


class DataRange(Message, frozen=True):
    """The asker wants these chunks, 256 KiB each but the last; each comes as one frame. Further ranges may be asked for
    before they have come, and a stream carries as many chunks as the blob has."""

    first: Count
    count: Annotated[int, Meta(ge=1, le=RANGE_CHUNKS)]
