"""Between the parties of a contract, peer to peer: the order, how the work goes, the claim, and what jurors find.

Blobs are asked for without an envelope: the stream says who is at its other end, and nobody shows that to a third.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..limits.compute import LEARNING_RATE_NANO_MAX, METRICS_MAX
from ..limits.data import RANGE_CHUNKS, STORED_MAX_BYTES
from ..limits.deal import CLAIM_MAX_BYTES, LOSSES_MAX, MOMENTS_MAX, PROOF_MAX, WORK_REPORT_MAX_BYTES
from ..limits.shared import SPEC_MAX_BYTES
from ..limits.trade import UNITS_MAX
from ..limits.verification import SLICES_MAX
from ..units import Bytes32, CidText
from .fields import Count, Evidence, JobMessage, Message, Micro, Millis, Ppm, Sig, Text

Leaf = Annotated[int, Meta(ge=0, le=UNITS_MAX)]  # 0 is the first state; unit n leads from leaf n - 1 to leaf n
PartName = Literal["w", "m", "v", "b", "g", "s"]
"""`tree.Part`. An answer to a prompt is the part 'w' of its leaf, and the others are empty."""
Metrics = Annotated[tuple[Micro, ...], Meta(max_length=METRICS_MAX)]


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
    validation_micro: Metrics  # held out; only where an epoch ended, or all of the work
    learning_rate_nano: Annotated[int, Meta(ge=0, le=LEARNING_RATE_NANO_MAX)]
    epoch_micro: Metrics | UnsetType = UNSET  # means over the epoch's steps, where an epoch or a training ended
    elapsed_ms: Millis | UnsetType = UNSET  # the worker's training time so far


class Progress(JobMessage, frozen=True):
    """How the work goes: from the worker to the buyer, and now and then to whoever listens on the job's topic. The ends
    of epochs that the buyer has not heard of, and how it stands now."""

    sent_at_ms: Millis
    step_time_us: Count
    moments: Annotated[tuple[Moment, ...], Meta(min_length=1, max_length=MOMENTS_MAX)]


class Cancel(JobMessage, frozen=True):
    """The buyer wants no more. The worker claims what it has done, and is paid for that."""


class ClaimFile(Message, frozen=True):
    """What the worker has done. Its sha256 is the digest on the chain."""

    spec_hash: Bytes32
    units: Leaf
    charged: Leaf  # of the contract, as the chain has it: as many units; for answers, their weighed tokens
    root: Bytes32  # Merkle root of all leaves (`tree.Tree`), from the first state to the last unit
    losses: Annotated[bytes, Meta(max_length=4 * LOSSES_MAX)]  # float32, little-endian, at evenly spread leaves
    result: CidText  # weights, outputs, or answers
    result_bytes: Millis
    ended: Text  # why before the last unit; empty when all is done
    report: Annotated[bytes, Meta(max_length=WORK_REPORT_MAX_BYTES)] | UnsetType = UNSET  # an encoded WorkReport
    report_signature: Sig | UnsetType = UNSET  # the worker's, over `receipt3.report_statement`
    reference_entries: Millis | UnsetType = UNSET
    """Of a training, see `dead_steps.py`. Claims of protocol version 2 lack it, and their leaves cover no gradient."""


class Claimed(JobMessage, frozen=True):
    """From the worker to the buyer: it has claimed on the chain.

    `opinions` are the envelopes of jurors who found it right, for the receipt of a buyer that was away. `first_proof`
    leads from the first leaf to the root, where a training goes on from an earlier stage.
    """

    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]  # an encoded ClaimFile
    opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)] = ()
    first_proof: Annotated[tuple[Bytes32, ...], Meta(max_length=PROOF_MAX)] = ()


class ClaimRequest(JobMessage, frozen=True):
    """A buyer that was away asks the worker, or a juror, for the claim. The answer is a Claimed."""


class Summons(JobMessage, frozen=True):
    """From a party to a juror that the program has drawn: here is the claim, come and look. The answer is a stream of
    Looking, and at last an Opinion."""

    file: Annotated[bytes, Meta(max_length=CLAIM_MAX_BYTES)]


class Looking(JobMessage, frozen=True):
    """The juror is at work: a sign of life, every few seconds."""


class Opinion(JobMessage, frozen=True):
    """What a juror found. `signature` is over `statements.verdict_message` of the contract as it stood. Without a kind
    the juror signs nothing, and says why: it was not shown what it asked for."""

    draw: Annotated[int, Meta(ge=1, le=6)]
    kind: Literal[0, 2, 3, 4, 5]
    unit: Leaf  # the false or inconclusive one; 0 when there is none
    signature: Annotated[bytes, Meta(max_length=64)]
    reason: Text


class Accusation(JobMessage, frozen=True):
    """From a juror to the buyer and the other jurors: a unit is false. Its states can be had from the accuser, too;
    leaves and proofs say whether they are the worker's. The buyer alone is told why a juror signs nothing."""

    opinion: Evidence  # the accuser's Opinion envelope


class ShowRequest(JobMessage, frozen=True):
    """A party or a juror asks for parts of a state."""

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


class AcceptRequest(JobMessage, frozen=True):
    """The worker asks the buyer to sign, so that it is paid at once. `opinions` are the envelopes of the jurors who
    carried the claim; none where the work is sold without a jury."""

    opinions: Annotated[tuple[Evidence, ...], Meta(max_length=7)]


class AcceptAnswer(JobMessage, frozen=True):
    """The buyer's signature under RIGHT for these units."""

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
