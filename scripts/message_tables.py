"""Writes the wire protocol's list of messages, grouped by where they are sent.

ROUTES says where each message is sent. A message without an entry raises an error, so that it cannot stay undocumented.
"""

from __future__ import annotations

import msgspec

from cyxnode.protocol import order, scripts
from cyxnode.protocol.envelope.envelope import KINDS, Envelope
from cyxnode.protocol.evidence import replies
from cyxnode.protocol.evidence.frozen import receipt3
from cyxnode.protocol.messages import deal, metrics
from cyxnode.protocol.messages.members import Voucher
from cyxnode.scheduler.wire import protocols, wire
from cyxnode.scheduler.wire.protocols import CONVERSATION, ORDER, STARTED

PRESENCE = "gossip, presence topic"
POOL = "gossip, topic of a pool"
JOBS = "gossip, job topic"
CONVERSATION_STREAM = f"`{CONVERSATION}`"
SUMMONS = f"`{protocols.SUMMONS}`"
ROUTES: dict[str, str] = {
    "Heartbeat": PRESENCE,
    "Capability": f"{PRESENCE}; inside PeersRequest and PeersAnswer",
    "PeersRequest": f"`{wire.PEERS}`",
    "PeersAnswer": f"answer to `{wire.PEERS}`",
    "Announce": f"{POOL}; inside Award",
    "NoBid": POOL,
    "Bid": f"{POOL}; inside Award",
    "Award": f"{POOL}; inside OrderRequest",
    "OrderRequest": f"`{ORDER}`, winner to buyer; `{protocols.JUDGED_ORDER}`, juror to either party",
    "OrderAnswer": "answer to OrderRequest",
    "Started": f"`{STARTED}`, worker to buyer",
    "Progress": f"`{protocols.PROGRESS}`, worker to buyer",
    "PublicProgress": JOBS,
    "QueueRequest": f"`{protocols.QUEUE}`, member to provider",
    "TurnRequest": f"`{protocols.TURN}`, member to provider",
    "QueueList": "answer to QueueRequest and TurnRequest",
    "HostRequest": f"`{protocols.HOSTING}`, buyer to provider",
    "HostStatus": "answer to HostRequest",
    "DownloadHint": f"`{protocols.DOWNLOAD_HINT}`, buyer to provider",
    "UnpaidRequest": f"`{protocols.UNPAID}`, buyer to worker",
    "AcceptRequest": f"`{protocols.ACCEPT}`, buyer to worker",
    "Unpaid": f"answer to `{protocols.UNPAID}` and `{protocols.ACCEPT}`",
    "ComputedRequest": f"`{protocols.COMPUTED}`, buyer's home to worker",
    "Computed": "answer to ComputedRequest",
    "CredentialsRequest": f"`{protocols.SCRIPT_CREDENTIALS}`, winner to buyer",
    "ScriptCredentials": "answer to CredentialsRequest",
    "OutputRequest": f"`{protocols.SCRIPT_OUTPUT}`, buyer's home to worker",
    "ScriptOutput": "answer to OutputRequest",
    "SnapshotRequest": f"`{protocols.SCRIPT_SNAPSHOT}`, buyer's home to worker",
    "Snapshot": "answer to SnapshotRequest",
    "FilesReceived": f"`{protocols.FILES_RECEIVED}`, buyer's home to worker",
    "ListingRequest": f"`{protocols.SCRIPT_LISTING}`, buyer's home to worker",
    "Listing": "answer to ListingRequest",
    "LentFoldersRequest": f"`{protocols.LENT_FOLDERS}`, any member to provider",
    "LentFolders": "answer to LentFoldersRequest",
    "FilePieceRequest": f"`{protocols.SCRIPT_FILE}`, buyer's home to worker",
    "FilePiece": "answer to FilePieceRequest",
    "Cancel": f"`{protocols.CANCEL}`, buyer to worker",
    "Stopping": "answer to Cancel",
    "Update": f"`{protocols.UPDATE}`, worker to buyer",
    "ClaimRequest": f"`{protocols.CLAIM_FILE}`, buyer to worker or juror",
    "Claimed": "answer to ClaimRequest",
    "Summons": f"{SUMMONS}, worker to juror, first frame",
    "JurorKeepalive": f"{SUMMONS}, juror to worker",
    "Opinion": f"{SUMMONS}, last frame; inside Update",
    "PrefetchRequest": f"`{protocols.PREFETCH}`, worker to juror",
    "ShowRequest": f"`{protocols.SHOW}`, juror to worker, or `{protocols.SHOW_AGAIN}`, to a juror; first frame",
    "PartHeader": "answer to ShowRequest",
    "AcceptAnswer": f"{CONVERSATION_STREAM}, buyer to worker",
    "Prompt": f"{CONVERSATION_STREAM}, buyer to worker",
    "PromptPart": f"{CONVERSATION_STREAM}, buyer to worker",
    "Replay": f"{CONVERSATION_STREAM}, buyer to worker",
    "Stop": f"{CONVERSATION_STREAM}, buyer to worker",
    "Piece": f"{CONVERSATION_STREAM}, worker to buyer",
    "Answered": f"{CONVERSATION_STREAM}, worker to buyer",
}
# The types that are encoded on their own. The declaration of a message names those that are only its fields.
NESTED_TYPES: dict[str, tuple[type[msgspec.Struct], str]] = {
    "Envelope": (Envelope, "around every message that is not said to travel without one"),
    "TrainOrder": (order.TrainOrder, "encoded, inside OrderAnswer; its sha256 is the spec hash"),
    "PredictOrder": (order.PredictOrder, "encoded, inside OrderAnswer"),
    "AnswerOrder": (order.AnswerOrder, "encoded, inside OrderAnswer"),
    "ConversationOrder": (order.ConversationOrder, "encoded, inside OrderAnswer"),
    "ScriptOrder": (order.ScriptOrder, "encoded, inside OrderAnswer"),
    "Manifest": (scripts.Manifest, "encoded: the blob that a ScriptOrder or a Snapshot names"),
    "UploadDetails": (scripts.UploadDetails, "encoded: the blob of a ScriptOrder that its Manifest does not name"),
    "ScriptResult": (scripts.ScriptResult, "encoded: the blob that the ClaimFile of a script names"),
    "Voucher": (Voucher, "inside ScriptCredentials, and the greeting between members"),
    "ClaimFile": (deal.ClaimFile, "encoded, inside ApprovedClaim and Summons; its sha256 is on the chain"),
    "ApprovedClaim": (deal.ApprovedClaim, "inside Claimed; a list of them is the blob that `history` names"),
    "WorkReport": (receipt3.WorkReport, "encoded, inside ClaimFile"),
    "Replies": (replies.Replies, "encoded: the blob that the ClaimFile of a job of prompts names"),
    "Reply": (replies.Reply, "inside Replies; encoded, inside Prompt, and the part 'w' of an answer's leaf"),
    "DataRequest": (deal.DataRequest, f"`{wire.DATA}`, first frame of the asker, without an envelope"),
    "DataAnswer": (deal.DataAnswer, f"`{wire.DATA}`, first frame of the answer, without an envelope"),
    "DataRange": (deal.DataRange, f"`{wire.DATA}`, further frames of the asker, without an envelope"),
    "MetricsRequest": (metrics.MetricsRequest, f"`{protocols.METRICS}`, buyer's home to worker, without an envelope"),
    "MetricsAnswer": (metrics.MetricsAnswer, "answer to MetricsRequest, without an envelope"),
    "MetricsPage": (metrics.MetricsPage, "encoded, inside MetricsAnswer"),
}


def message_list() -> str:
    """Return one Markdown list item for each route, with the messages and the encoded types that take it."""
    routes = [(kind, ROUTES[name]) for name, kind in KINDS.items()] + list(NESTED_TYPES.values())
    names_by_route: dict[str, list[str]] = {}
    for kind, route in routes:
        names_by_route.setdefault(route, []).append(f"**{kind.__name__}**")
    return "\n".join(f"- {', '.join(names)}: {route}" for route, names in names_by_route.items())
