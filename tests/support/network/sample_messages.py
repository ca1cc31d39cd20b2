"""One fixed, valid message of every kind, for test vectors and as a basis for malformed messages."""

from __future__ import annotations

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.messages import conversation, deal, hosting, lending, members, queue, scripts, trade
from cyxnode.protocol.messages.fields import Message
from cyxnode.protocol.messages.presence import Capability, Heartbeat, ModelOffer, PeersAnswer, PeersRequest, SlotGroup
from cyxnode.protocol.tree import Part

KEY = KeyPair(bytes(range(32)))
GENESIS = bytes(range(160, 192))
NOW_MS = 1_767_225_600_000
CID = "bafkreie" + "a" * 51
ADDRESS = "/ip4/127.0.0.1/tcp/4001/p2p/12D3KooWL3XJ9EMCyZvmmGXL2LMiVBtrVa2BuESsJiXkSj7333Jw"


def run(first: int, count: int = 32) -> bytes:
    """`count` rising bytes from `first`, modulo 256."""
    return bytes((first + i) % 256 for i in range(count))


JOB = run(1)
NODE = run(33)

OFFERED = ModelOffer(
    name="tiny-lm", kind="torch", model=run(28), backend=run(29), quantisation="float32", context_length=256,
    price=2_000, tokens_per_s_micro=260_000_000, warm=True, at_once=8,
)  # fmt: skip
CLAIM_FILE = deal.ClaimFile(
    spec_hash=run(2),
    units=1_000,
    charged=1_000,
    root=run(18),
    losses=bytes(8),
    result=CID,
    result_bytes=40_000,
    ended="",
)
APPROVED = deal.ApprovedClaim(
    file=codec.encode(CLAIM_FILE), number=2, approvals=(deal.Approval(juror=NODE, signature=run(28, 64)),)
)
MESSAGES: tuple[Message, ...] = (
    Heartbeat(
        sequence=70_000, sent_at_ms=NOW_MS, since_ms=NOW_MS - 60_000, shards=2, membership_digest=run(6),
    ),
    Capability(
        sequence=3, sent_at_ms=NOW_MS, execution_class=run(5), device="cuda", memory_mb=32_768, sandbox="bubblewrap",
        rate_micro_per_s=100, mflop_per_s=5_000, region="eu", version="0.1.0", addresses=(ADDRESS,),
        bf16_mflop_per_s=9_000, disk_mb=80_000, uplink_kb_per_s=12_500, display_name="Ada",
        hardware=(SlotGroup(kind="cuda", model="RTX 4090", slots=2, memory_mb=24_000, busy=1, paused=0),),
    ),
    PeersRequest(capability=b""),
    PeersAnswer(records=(b"one", b"two"), silent_ms=(0, 12_000)),
    deal.Progress(
        job=JOB, step_time_us=1_500,
        moments=(
            deal.Moment(
                progress_ppm=10_000, step=12, epoch=0, batch_micro=(2_302_585, 125_000), validation_micro=(1, 2),
                learning_rate_nano=1_000_000, epoch_micro=(3, 4), elapsed_ms=18,
            ),
        ),
    ),
    trade.Announce(
        number=7, repetition=0, sent_at_ms=NOW_MS, kind="train", pool=run(3), spec_hash=run(2), units=1_000,
        work_mflop=9_000_000, data_mb=12, state_mb=2, judged_mb=3, memory_mb=900, region="", device="",
        price_limit=5_000_000, cost_limit=8_000_000, juror_memory_mb=700, min_jury=3, instalment_s=1_800,
        judging_slots=4_500, worth_micro_per_s=0, addresses=(ADDRESS,), hub_mb=1,
    ),
    trade.NoBid(job=JOB, reason=trade.Reason.BUSY, hint="one job is running", wait_s=420, revision=1),
    trade.Bid(
        job=JOB, price=1_200_000, starts_in_ms=0, work_ms=90_000, done=40_000_000, failed=0, upload_ms=800,
        queue=trade.QueuePlace(position=2, starts_at_ms=NOW_MS, pause_reason="a game runs"), revision=1,
    ),
    trade.Award(
        job=JOB, announce=b"announce", worker=NODE, turn=1, last_slot=4_321,
        signature=run(30, 64), bids=(b"bid",),
    ),
    deal.OrderRequest(job=JOB, award=b"award"),
    deal.OrderAnswer(order=b"order", blobs=(b"blob",)),
    deal.Started(job=JOB, transaction="5" * 88),
    deal.Update(job=JOB, reason="two claims failed", opinions=(b"opinion",)),
    deal.Claimed(job=JOB, claim=APPROVED, history=CID),
    deal.Summons(job=JOB, number=2, file=codec.encode(CLAIM_FILE), history=CID),
    deal.JurorKeepalive(job=JOB),
    deal.Opinion(job=JOB, number=2, status="valid", signature=run(28, 64), probe=run(31, 256)),
    deal.ShowRequest(job=JOB, leaf=416, parts=(Part.MOMENTS, Part.SQUARES, Part.GRADIENT)),
    deal.PartHeader(40_000, (run(4), run(5), run(6), run(7)), (run(8), run(9)), gradient=run(10), loss=run(11, 4)),
    deal.AcceptAnswer(job=JOB, units=1_000, signature=run(27, 64)),
    deal.UnpaidRequest(job=JOB),
    scripts.CredentialsRequest(job=JOB),
    scripts.ScriptCredentials(
        job=JOB,
        voucher=members.Voucher(home=JOB, temporary=False, signature=bytes(64)),
        secrets=(("HF_TOKEN", "hf_1"),),
    ),
    scripts.OutputRequest(job=JOB, offset=4_096, waits=True),
    scripts.ScriptOutput(job=JOB, data=b"step 1\n", log_bytes=4_103, result=CID),
    scripts.SnapshotRequest(job=JOB, number=1),
    scripts.Snapshot(job=JOB, manifest=CID),
    scripts.FilesReceived(job=JOB, keeps_checkpoints=True),
    scripts.ListingRequest(job=JOB, patterns=("*tfevents*",)),
    scripts.Listing(job=JOB, files=(scripts.ListedFile("runs/events", 346, 1_800_000_000 * 10**9),), is_final=False),
    scripts.FilePieceRequest(job=JOB, path="runs/events", offset=300, wants_digest=True),
    scripts.FilePiece(job=JOB, data=b"step 1", digest=bytes(32)),
    lending.LentFoldersRequest(members.Voucher(home=JOB, temporary=True, signature=bytes(64))),
    lending.LentFolders(("imagenet", "scans-2026")),
    deal.ComputedRequest(job=JOB),
    deal.Computed(job=JOB, units=20, result=CID, result_bytes=4_096),
    deal.PrefetchRequest(job=JOB),
    deal.Unpaid(
        job=JOB, state="refused", reason="step 7 differs", opinions=(b"opinion",), closes_at_ms=NOW_MS,
        instalments=(deal.UnpaidInstalment(units=1_000, digest=run(19), accepted=False),),
    ),
    deal.AcceptRequest(job=JOB, acceptances=(deal.Acceptance(units=1_000, signature=run(27, 64)),)),
    queue.QueueRequest(job=JOB),
    queue.TurnRequest(nonce=run(19), progress_ppm=250_000),
    queue.QueueList(NOW_MS, (queue.QueueEntry(JOB, run(19), "ada", "train", "queued", 2, NOW_MS),), "a game runs"),
    hosting.HostRequest(model=hosting.HubModel(
        repository="a/b", adapter=hosting.LoraAdapter(weights=CID, size=9, alpha_micro=16, stop_tokens=(2, "</s>")),
    )),
    hosting.HostStatus(state="ready", offer=OFFERED),
    hosting.DownloadHint(repository="a/b", revision="main"),
    deal.PublicProgress(job=JOB, sent_at_ms=NOW_MS, progress_ppm=10_000, ends_in_ms=1_782),
    deal.Cancel(job=JOB),
    deal.Stopping(job=JOB, computed_units=17, last_units=26),
    deal.ClaimRequest(job=JOB, digest=run(19)),
    conversation.Prompt(job=JOB, number=3, task=InferTask(prompts=("Why?",)), reply=b""),
    conversation.PromptPart(job=JOB, number=3, size=131_075, offset=131_072, data=b"end"),
    conversation.Replay(job=JOB, number=3),
    conversation.Stop(job=JOB, number=3),
    conversation.Piece(job=JOB, number=3, sequence=0, text="Be", tokens=bytes(4)),
    conversation.Answered(
        job=JOB, number=3, outcome="end", prompt_tokens=9, generated_tokens=4, units=125, excess_ppm=0, reason="",
        digest=bytes(range(32)),
    ),
)  # fmt: skip
"""One of each kind that travels in an envelope."""

INNER: tuple[Message, ...] = (
    OFFERED,
    CLAIM_FILE,
    APPROVED,
    deal.DataRequest(cid=CID, job=JOB, leaves=True),
    deal.DataAnswer(given=deal.DataStatus.GRANTED, size=9_000_000),
    deal.DataRange(first=16, count=16),
)
"""What travels inside another message, or alone on a stream."""
