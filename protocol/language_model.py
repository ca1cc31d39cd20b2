"""The manifest that identifies a language model, and the validation of manifests and tasks. It needs no torch."""

from __future__ import annotations

import re
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import date
from hashlib import sha256
from typing import Annotated, Literal, Protocol, get_args

import msgspec
from msgspec import Meta

from .causes import shortened
from .errors import LocalError, PromptError
from .inference import InferTask, ModelKind, ModelName, Turn
from .json_text import is_json_object
from .limits import compute as limits
from .limits.shared import MICRO
from .ports.compute import InferenceSession
from .units import Bytes32, CidText

EXCESS_MAX_PPM = 10**12  # reported for a claim that no honest worker could have sent
_TEXT_LIMIT = f"at most {limits.PROMPT_MAX_BYTES} bytes"
_FIXES = {
    "name": "letters, digits and . _ : / -, as in 'smollm2:135m'",
    "kind": " or ".join(get_args(ModelKind)),
    "digest": "the 32 bytes of the sha256 of the weights",
    "program_cid": "the CID of the model's captured graph",
    "weights_cid": "the CID of the weights",
    "tokenizer": "bytes for torch, model for all others",
    "quantisation": "float32 for torch, else what the file says, as in Q4_1",
    "context_length": f"from 2 to {limits.CONTEXT_MAX}",
    "prompts": f"1 to {limits.PROMPTS_MAX} texts of {_TEXT_LIMIT}",
    "system": _TEXT_LIMIT,
    "turns": f"at most {limits.TURNS_MAX}, each of a role (system, user, assistant or tool) and {_TEXT_LIMIT}",
    "begun": _TEXT_LIMIT,
    "plain": "true or false",
    "form": f"a JSON schema of at most {limits.SCHEMA_MAX_BYTES} bytes",
    "top_p_ppm": f"from 1 to {MICRO}",
    "min_p_ppm": f"from 0 to {MICRO}",
    "penalties": f"from -{limits.PENALTY_MICRO_MAX} to {limits.PENALTY_MICRO_MAX}; repetition_micro from {MICRO // 2}",
    "temperature_micro": f"from 0 (greedy) to {limits.TEMPERATURE_MICRO_MAX}",
    "top_k": f"from 1 to {limits.TOP_K_MAX}",
    "num_predict": f"from 1 to {limits.PREDICT_MAX}",
    "seed": "from 0 to 2^53",
    "dimensions": f"from 0 (text generation) to {limits.DIMENSIONS_MAX}",
    "tools": f"at most {limits.TOOLS_MAX}, with names of at most {limits.TOOL_NAME_MAX_CHARS} characters",
    "tool_choice": "'required', or leave it out",
    "single_call": "true or false",
    "date": "a date such as 2026-01-31",
    "cut": "true or false",
    "stop": f"at most {limits.STOP_SEQUENCES_MAX} texts of 1 to {limits.STOP_SEQUENCE_MAX_CHARS} characters",
    "logprobs": f"from 0 to {limits.TOP_LOGPROBS_MAX}, or none",
}
_TURN_FIX = (
    f"a known role, at most {limits.CALLS_MAX} calls, names and ids of up to {limits.TOOL_NAME_MAX_CHARS} characters"
)
_IMAGE_FIX = "send a PNG, JPEG, GIF or WebP file"
_IMAGE_SIGNATURE = re.compile(rb"(?s)\x89PNG\r\n\x1a\n|\xff\xd8\xff|GIF8[79]a|RIFF....WEBP")
_ROLES_BY_FIELD = {
    "reasoning": ("assistant",),
    "calls": ("assistant",),
    "call_id": ("tool",),
    "name": ("tool",),
    "images": ("user", "tool"),
}
_LENGTH_ERROR = re.compile(r"Expected `(array|str)` of length <= (\d+)")
_ERROR_LOCATION = re.compile(r"(?s)(.*?)(?: - at `\$\.?(.*)`)?")


class ModelManifest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Identifies a model precisely enough that no other can be substituted for it."""

    name: ModelName
    kind: ModelKind
    digest: Bytes32
    """The SHA-256 of the safetensors or GGUF file, or the digest that Ollama lists.

    For other servers it is derived from the model's name there, since their weights are unknown.
    """
    program_cid: CidText | None = None  # torch: the document of the program (`executor/program/document.py`)
    weights_cid: CidText | None = None  # torch: the safetensors; gguf: the file, optionally
    tokenizer: Literal["bytes", "model"]  # 'bytes': 256 bytes and an end token; 'model': the one in the file or server
    quantisation: Annotated[str, Meta(max_length=16, pattern=r"^[A-Za-z0-9_]+\Z")]
    """The weight format: 'float32' for torch, and otherwise the file's own, such as 'Q4_1'."""
    context_length: Annotated[int, Meta(ge=2, le=limits.CONTEXT_MAX)]  # tokens of prompt and answer together
    graph_cid: CidText | msgspec.UnsetType | None = msgspec.UNSET
    """Set only if release 0.1.0 registered the model. Its id then covers the graph, and not the program made of it."""


def model_id(manifest: ModelManifest) -> bytes:
    """Return a 32-byte digest of everything in the manifest that affects responses, which excludes the name."""
    nameless = msgspec.structs.replace(manifest, name="model")
    if manifest.graph_cid is not msgspec.UNSET:  # as release 0.1.0 computed it
        names = ("name", "kind", "digest", "graph_cid", "weights_cid", "tokenizer", "quantisation", "context_length")
        return sha256(b"cyx/model" + msgspec.msgpack.encode({name: getattr(nameless, name) for name in names})).digest()
    return sha256(b"cyx/model" + msgspec.msgpack.encode(nameless, order="deterministic")).digest()


@dataclass(frozen=True, slots=True)
class ModelFiles:
    """A manifest together with the model's local data."""

    manifest: ModelManifest
    program: bytes = b""  # torch: the blob of `program_cid`
    weights: bytes = b""  # torch: the blob of `weights_cid`
    path: str = ""  # gguf: the local file


class Inference(Protocol):
    """A backend that opens inference sessions.

    Its `execution_class` (hardware fingerprint) covers everything but the model that affects responses, so backends
    with the same one respond identically.
    """

    @property
    def execution_class(self) -> bytes: ...
    def inference_session(
        self, model: ModelFiles, task: InferTask
    ) -> AbstractAsyncContextManager[InferenceSession]: ...


def check_manifest(manifest: ModelManifest) -> None:
    """Check a manifest's limits and its consistency with its kind. Raises LocalError with field 'model.…'."""
    _check_bounds(manifest, "model")
    is_torch = manifest.kind == "torch"
    for name in ("program_cid", "weights_cid"):
        if is_torch and getattr(manifest, name) is None:
            raise LocalError("is missing", field=f"model.{name}", fix=f"add {_FIXES[name]}")
    if not is_torch and manifest.program_cid is not None:
        raise LocalError(f"does not apply to {manifest.kind}", field="model.program_cid", fix="remove it")
    if manifest.tokenizer != ("bytes" if is_torch else "model"):
        raise LocalError(f"does not fit {manifest.kind}", field="model.tokenizer", fix=_FIXES["tokenizer"])
    if is_torch and manifest.quantisation != "float32":
        raise LocalError("is not a dtype that the torch backend supports", field="model.quantisation", fix="float32")


def check_task(task: InferTask) -> None:
    """Check a task's limits and that its texts are valid Unicode. Raises LocalError with field 'task.…'."""
    _check_bounds(task, "task")
    shared_texts = task.shared_texts()
    prompts = {f"prompts[{i}]": text for i, text in enumerate(task.prompts)}
    sizes = {field: _checked_size(field, text) for field, text in (shared_texts | prompts).items()}
    ends_in_turns = len(prompts) == 1 and any(turn.role == "tool" or turn.images for turn in task.turns[-1:])
    for field in prompts:
        if not sizes[field] and not ends_in_turns:
            raise LocalError("is empty", field=f"task.{field}", fix="write at least one character")
    if task.tokenized and not (task.plain or task.dimensions):
        raise LocalError("cannot be used with a chat template", field="task.tokenized", fix="send text")
    for index, sequence in enumerate(task.stop or ()):
        if not _checked_size(f"stop[{index}]", sequence):
            raise LocalError("is empty", field=f"task.stop[{index}]", fix=_FIXES["stop"])
    _check_tools(task)
    _check_turns(task)
    if task.date:
        try:
            date.fromisoformat(task.date)
        except ValueError:
            raise LocalError("is not a date", field="task.date", fix=_FIXES["date"]) from None
    has_dialogue = bool(shared_texts or task.images or ends_in_turns)
    if task.dimensions:
        return _check_embedding_task(task, sum(sizes.values()), has_dialogue)
    dialogue_bytes = sum(sizes[field] for field in shared_texts) + max(sizes[field] for field in prompts)
    if dialogue_bytes > limits.DIALOGUE_MAX_BYTES:
        fix = f"at most {limits.DIALOGUE_MAX_BYTES}: remove the oldest turns"
        raise PromptError(f"has {dialogue_bytes} bytes with its prompt", field="task.turns", fix=fix, is_too_long=True)
    if task.plain and has_dialogue:
        raise LocalError("cannot be used with a plain text completion", field="task.system", fix="remove it")


def _check_tools(task: InferTask) -> None:
    if task.tool_choice and not task.tools:
        raise LocalError("requires a call, but there are no tools", field="task.tool_choice", fix="add one to tools")
    if task.tools and task.form and not is_json_object(task.form):
        raise LocalError("is not a JSON object", field="task.form", fix=_FIXES["form"])
    for index, tool in enumerate(task.tools or ()):
        _check_bounds(tool, f"task.tools[{index}]", _FIXES["tools"])
        if not tool.name:
            raise LocalError("is empty", field=f"task.tools[{index}].name", fix="name the tool")
        if not is_json_object(tool.parameters):
            raise LocalError("is not a JSON object", field=f"task.tools[{index}].parameters", fix="write a JSON schema")


def _check_turns(task: InferTask) -> None:
    images = task.images
    image_bytes = sum(len(image.data) for image in images)
    if len(images) > limits.IMAGES_MAX or image_bytes > limits.IMAGES_MAX_BYTES:
        fix = f"at most {limits.IMAGES_MAX} images of {limits.IMAGES_MAX_BYTES} bytes in total"
        raise LocalError(f"has {len(images)} images of {image_bytes} bytes", field="task.turns", fix=fix)
    call_count = sum(len(turn.calls or ()) for turn in task.turns)
    if call_count > limits.TURNS_MAX:
        raise LocalError(f"has {call_count} tool calls", field="task.turns", fix=f"at most {limits.TURNS_MAX}")
    for index, turn in enumerate(task.turns):
        _check_turn(turn, f"task.turns[{index}]")


def _check_turn(turn: Turn, path: str) -> None:
    _check_bounds(turn, path, _TURN_FIX)
    for name, roles in _ROLES_BY_FIELD.items():
        if getattr(turn, name) and turn.role not in roles:
            fix = f"move it to a turn with the role {' or '.join(roles)}"
            raise LocalError(f"does not apply to the role {turn.role}", field=f"{path}.{name}", fix=fix)
    for index, call in enumerate(turn.calls or ()):
        _check_bounds(call, f"{path}.calls[{index}]", _TURN_FIX)
    offset = 0
    for index, image in enumerate(turn.images or ()):
        field = f"{path}.images[{index}]"
        _check_bounds(image, field, _IMAGE_FIX)
        # Back ends choose a decoder by content, so this keeps all their other decoders out of a buyer's reach.
        if not _IMAGE_SIGNATURE.match(image.data):
            raise LocalError("is not an image of a supported format", field=field, fix=_IMAGE_FIX)
        if not offset <= image.offset <= len(turn.text):
            raise LocalError(f"is {image.offset}", field=f"{field}.offset", fix=f"from {offset} to {len(turn.text)}")
        offset = image.offset


def _check_embedding_task(task: InferTask, size: int, has_dialogue: bool) -> None:
    """Check that an embedding task is within the size limit and has no generation settings."""
    if size > limits.DIALOGUE_MAX_BYTES:
        raise LocalError(
            f"have {size} bytes", field="task.prompts", fix=f"at most {limits.DIALOGUE_MAX_BYTES} per request"
        )
    if has_dialogue or task.plain or task.form or task.logprobs is not None:
        raise LocalError("cannot be used with embeddings", field="task.system", fix="send only the texts")


def _checked_size(field: str, text: str) -> int:
    """Return a text's size in UTF-8. Raises LocalError if it is too long or cannot be encoded."""
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        raise LocalError("holds a lone surrogate", field=f"task.{field}", fix="use valid Unicode") from None
    if size > limits.PROMPT_MAX_BYTES:
        raise PromptError(
            f"has {size} bytes", field=f"task.{field}", fix=f"at most {limits.PROMPT_MAX_BYTES}", is_too_long=True
        )
    return size


def _check_bounds(value: msgspec.Struct, prefix: str, fix: str = "") -> None:
    """Apply a struct's declared constraints, which msgspec only checks when decoding, to a value built in Python."""
    fields = {name: getattr(value, name) for name in value.__struct_fields__}
    fields = {name: field for name, field in fields.items() if field is not msgspec.UNSET}
    try:
        msgspec.convert(fields, type(value), builtin_types=(bytes,))
    except (msgspec.ValidationError, UnicodeEncodeError) as error:
        match = _ERROR_LOCATION.fullmatch(str(error))
        message, where = (match[1], match[2] or "") if match else (str(error), "")
        if length := _LENGTH_ERROR.fullmatch(message):
            message = f"has more than its limit of {length[2]} {'items' if length[1] == 'array' else 'characters'}"
        fix = fix or _FIXES.get(re.split(r"[.\[]", where)[0], "see docs/reference/serving.md")
        raise LocalError(shortened(message, 120), field=f"{prefix}.{where}".rstrip("."), fix=fix) from None
