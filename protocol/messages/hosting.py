"""The messages by which a buyer has a node prepare a hub model, with or without the buyer's LoRA adapter.

The buyer repeats its HostRequest until the HostStatus is "ready", and then buys ordinary conversations with the offer
in that status. The offer is never gossiped, and the node bids only to the buyers that have requested the model.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType

from ..hub import GGUF_TAG_PATTERN, REPOSITORY_PATTERN
from ..limits.data import HUB_FILES_MAX, STORED_MAX_BYTES
from ..limits.hosting import ADAPTER_LAYERS_MAX, ADAPTER_MAX_BYTES, STOP_TOKENS_MAX, TEMPLATE_MAX_CHARS
from ..units import Bytes32, CidText, JobId, Precision
from .fields import Count, Message, Text, UInt53
from .presence import ModelOffer

AlphaMicro = Annotated[int, Meta(ge=1, le=10**12)]
Revision = Annotated[str, Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}\Z")]
LayerName = Annotated[str, Meta(max_length=160)]
Token = Count | Annotated[str, Meta(min_length=1, max_length=128)]  # an id or a text in the base model's vocabulary
ModelTextName = Literal[
    "config.json", "generation_config.json", "tokenizer.json", "tokenizer_config.json", "chat_template.jinja"
]  # fmt: skip
HostState = Literal[
    "available", "waiting", "checking", "receiving", "downloading", "converting", "loading",
    "ready", "gated", "refused", "failed",
]  # fmt: skip
"""How far a node is with a model.

"available" answers a request without `start`. "gated" asks for `HostRequest.access`. "refused" means that this node
will not serve the request as it is, and "failed" that a later attempt may succeed.
"""
PREPARING_STATES = ("waiting", "checking", "receiving", "downloading", "converting", "loading")


class LoraAdapter(Message, frozen=True, kw_only=True):
    """A PEFT LoRA adapter, and the chat settings with which it was trained. Ranks follow from the tensors."""

    weights: CidText  # the safetensors blob, which the buyer grants to the node under `adapter_job`
    size: Annotated[int, Meta(ge=1, le=ADAPTER_MAX_BYTES)]
    alpha_micro: AlphaMicro
    layer_alphas_micro: Annotated[tuple[tuple[LayerName, AlphaMicro], ...], Meta(max_length=ADAPTER_LAYERS_MAX)] = ()
    """The layers with another alpha. A layer's name is that of its tensors, up to `.lora_A.weight`."""
    rslora: bool = False  # alpha is divided by the square root of the rank, instead of the rank
    nf4: Precision | None = None  # the precision of the training, if its base model was rounded to NF4
    chat_template: Annotated[str, Meta(max_length=TEMPLATE_MAX_CHARS)] = ""  # Jinja; empty for the base model's
    bos_token: Token | None = None  # None for the base model's
    eos_token: Token | None = None
    stop_tokens: Annotated[tuple[Token, ...], Meta(max_length=STOP_TOKENS_MAX)] = ()  # these also end a response
    nf4_experts: Literal[True] | UnsetType = UNSET  # with `nf4`, the experts were rounded too


class UploadedFile(Message, frozen=True, kw_only=True):
    """A blob that the buyer grants to the node under `adapter_job`."""

    cid: CidText
    size: Annotated[int, Meta(ge=1, le=STORED_MAX_BYTES)]


class UploadedModel(Message, frozen=True, kw_only=True):
    """A model from a folder of the buyer. Its safetensors files need no names, and the others have fixed ones."""

    texts: dict[ModelTextName, UploadedFile]
    shards: Annotated[tuple[UploadedFile, ...], Meta(min_length=1, max_length=HUB_FILES_MAX)]


class HubModel(Message, frozen=True, kw_only=True):
    """A model on the node's hub. The node resolves a `revision` that is a branch or a tag to its commit.

    If the model is `uploaded`, no hub is asked, and `repository` is only its name in messages.
    """

    repository: Annotated[str, Meta(pattern=REPOSITORY_PATTERN)]
    revision: Revision = "main"
    adapter: LoraAdapter | None = None
    gguf: Annotated[str, Meta(pattern=GGUF_TAG_PATTERN)] | UnsetType = UNSET  # the tag of a published GGUF model
    uploaded: UploadedModel | UnsetType = UNSET


class HostRequest(Message, frozen=True, kw_only=True):
    """Asks a node how far it is with a model. With `start`, the node prepares the model unless it already does."""

    model: HubModel
    start: bool = False
    access: Bytes32 | None = None  # `config_proof`, for a gated repository
    sequential: Literal[True] | UnsetType = UNSET
    """The buyer sends one request at a time, so the model may start without the KV caches of further sequences."""


class HostStatus(Message, frozen=True, kw_only=True):
    """The answer to a HostRequest."""

    state: HostState
    done_bytes: UInt53 = 0
    total_bytes: UInt53 = 0  # with `done_bytes`, the progress of this state; if "available", that of the download
    reason: Text = ""  # why the node waits, refuses or has failed
    fix: Text = ""
    offer: ModelOffer | None = None  # set if the state is "ready"


class DownloadHint(Message, frozen=True, kw_only=True):
    """Tells a provider that a fine-tuning of this model will probably follow. The provider may ignore it."""

    repository: Annotated[str, Meta(pattern=REPOSITORY_PATTERN)]
    revision: Revision


def adapter_job(node: bytes, weights: str) -> JobId:
    """Return the job id under which a node downloads a buyer's file. It also routes among that buyer's processes."""
    return JobId(sha256(b"cyx/hosting/adapter" + node + weights.encode()).digest())


def config_proof(config: bytes, buyer: bytes) -> bytes:
    """Return a buyer's proof that it can read the `config.json` of a gated repository."""
    return sha256(b"cyx/hosting/access" + buyer + config).digest()
