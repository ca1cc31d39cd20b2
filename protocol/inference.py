"""The data types of inference: tasks, streamed tokens and results.

A task fixes every sampling parameter, including the seed, so that its result can be verified
(docs/internals/verification.md). The types declare the bounds once. The codec enforces them for peers. For users,
`check_task` in `protocol/language_model.py` enforces them along with the rules that span several fields. There are no
floats: `_micro` fields have a scale of 10^6.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .limits import compute as limits
from .limits.conversation import PREFILL_BYTES_PER_S_MIN, QUIET_MAX_S
from .limits.shared import MICRO

ModelName = Annotated[str, Meta(max_length=limits.MODEL_NAME_MAX_CHARS, pattern=r"^[A-Za-z0-9][A-Za-z0-9._:/-]*\Z")]
"""A model's name as users and model servers write it, such as 'smollm2:135m'."""
ModelKind = Literal["torch", "gguf", "ollama", "server"]  # our own program, llama.cpp, Ollama, or another server
EngineName = Annotated[str, Meta(max_length=48)]  # see `extensions/serving/text/engine_names.py`
LOCAL_KINDS = ("torch", "gguf")  # models that a node runs from files, so that jurors can verify them
StopReason = Literal["end", "length", "context", "stop_sequence"]
"""Why a response ends: at the end token, at `num_predict`, with a full context, or at one of the task's `stop`."""
StopSequence = Annotated[str, Meta(max_length=limits.STOP_SEQUENCE_MAX_CHARS)]
Penalty = Annotated[int, Meta(ge=-limits.PENALTY_MICRO_MAX, le=limits.PENALTY_MICRO_MAX)]
Repetition = Annotated[int, Meta(ge=MICRO**2 // limits.REPETITION_MICRO_MAX, le=limits.REPETITION_MICRO_MAX)]
PromptText = Annotated[str, Meta(max_length=limits.PROMPT_MAX_BYTES)]
TokenLogprob = tuple[
    Annotated[bytes, Meta(max_length=limits.TOKEN_TEXT_MAX_BYTES)], Annotated[int, Meta(ge=-(2**53), le=0)]
]
"""The text of a token, and the natural logarithm of its probability, scale 10^6."""
TokenLogprobs = Annotated[tuple[TokenLogprob, ...], Meta(min_length=1, max_length=limits.TOP_LOGPROBS_MAX + 1)]
"""The log probabilities at one position: the chosen token, then the most likely ones. They are taken before penalties,
temperature, top-k, top-p and structured output apply."""
Tokens = tuple[Annotated[int, Meta(ge=0, lt=2**32)], ...]
InputTokenCount = Annotated[int, Meta(ge=0, le=limits.CONTEXT_MAX)]
Vector = Annotated[bytes, Meta(max_length=4 * limits.DIMENSIONS_MAX)]
ToolName = Annotated[str, Meta(max_length=limits.TOOL_NAME_MAX_CHARS)]
CallId = Annotated[str, Meta(max_length=limits.TOOL_NAME_MAX_CHARS)]
Effort = Literal["minimal", "low", "medium", "high", "xhigh", "max"]
ImageType = Literal["image/png", "image/jpeg", "image/gif", "image/webp"]


class Tool(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A function of the client that the model may call."""

    name: ToolName
    description: PromptText = ""
    parameters: PromptText = '{"type":"object","properties":{}}'  # the JSON schema of its arguments


class ToolCall(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A model's call of a tool."""

    name: ToolName
    arguments: PromptText  # a JSON object, which is incomplete if the response was cut off
    id: CallId = ""  # assigned by the client's side, so it is empty in a response


class CallDelta(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A streamed part of a tool call. The first part of a call has its whole name, and later parts have none."""

    index: Annotated[int, Meta(ge=0, lt=limits.CALLS_MAX)]  # the call's position in the response
    name: ToolName = ""
    arguments: PromptText = ""  # the added text


def merge_calls(deltas: Iterable[CallDelta]) -> tuple[ToolCall, ...]:
    """Assemble streamed parts into tool calls."""
    parts_by_call = dict[int, list[CallDelta]]()
    for delta in deltas:
        parts_by_call.setdefault(delta.index, []).append(delta)
    return tuple(ToolCall(parts[0].name, "".join(part.arguments for part in parts)) for parts in parts_by_call.values())


class Image(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An image file in a turn. It is never a URL, so no node fetches anything for a buyer."""

    media_type: ImageType
    data: Annotated[bytes, Meta(min_length=1, max_length=limits.IMAGES_MAX_BYTES)]
    offset: Annotated[int, Meta(ge=0, le=limits.PROMPT_MAX_BYTES)] = 0  # characters of the turn's text before it


class Turn(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One turn of a dialogue. A turn with the role "tool" is the result of a call."""

    role: Literal["system", "user", "assistant", "tool"]
    text: PromptText
    reasoning: PromptText | UnsetType = UNSET  # assistant only
    calls: Annotated[tuple[ToolCall, ...], Meta(max_length=limits.CALLS_MAX)] | UnsetType = UNSET  # assistant only
    call_id: CallId | UnsetType = UNSET  # tool only: the call that this result belongs to
    name: ToolName | UnsetType = UNSET  # tool only: the tool that was called
    images: Annotated[tuple[Image, ...], Meta(max_length=limits.IMAGES_MAX)] | UnsetType = UNSET  # user or tool


def merge_turns(turns: Sequence[Turn]) -> Turn:
    """Join consecutive turns of the system, the user or the assistant, with a blank line between their texts."""
    text = ""
    images = list[Image]()
    for turn in turns:
        if text and turn.text:
            text += "\n\n"
        images += [msgspec.structs.replace(image, offset=len(text) + image.offset) for image in turn.images or ()]
        text += turn.text
    return Turn(
        turns[0].role,
        text,
        reasoning="\n\n".join(turn.reasoning for turn in turns if turn.reasoning) or UNSET,
        calls=tuple(call for turn in turns for call in turn.calls or ()) or UNSET,
        images=tuple(images) or UNSET,
    )


class Penalties(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Penalties on repeated tokens. A negative penalty, or a repetition factor below 1, encourages repetition."""

    frequency_micro: Penalty = 0  # subtracted from a token's logit for each occurrence in the response
    presence_micro: Penalty = 0  # subtracted once if the token occurs in the response
    repetition_micro: Repetition = MICRO
    """Divides the logit of a token that occurs in the prompt or response. A negative logit is multiplied instead."""
    window: Annotated[int, Meta(ge=0, le=limits.CONTEXT_MAX)] = 0  # last tokens that count for repetition; 0: all


class InferTask(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Prompts and their sampling parameters. They determine a model's responses, apart from rounding."""

    prompts: Annotated[tuple[PromptText, ...], Meta(min_length=1, max_length=limits.PROMPTS_MAX)]
    system: PromptText = ""  # the system prompt, which the backend places before each prompt
    turns: Annotated[tuple[Turn, ...], Meta(max_length=limits.TURNS_MAX)] = ()  # before each prompt, the oldest first
    begun: PromptText = ""  # a prefill, from which each response continues
    plain: bool = False  # continue each prompt as raw text, without the model's chat template
    form: Annotated[str, Meta(max_length=limits.SCHEMA_MAX_BYTES)] = ""  # JSON schema for structured output, if any
    temperature_micro: Annotated[int, Meta(ge=0, le=limits.TEMPERATURE_MICRO_MAX)] = 0  # 0 is greedy
    top_k: Annotated[int, Meta(ge=1, le=limits.TOP_K_MAX)] = 40  # has no effect on greedy decoding
    top_p_ppm: Annotated[int, Meta(ge=1, le=MICRO)] = MICRO  # the probability mass for nucleus sampling
    min_p_ppm: Annotated[int, Meta(ge=0, le=MICRO)] = 0  # minimum probability, relative to the most likely token
    penalties: Penalties | None = None
    num_predict: Annotated[int, Meta(ge=1, le=limits.PREDICT_MAX)] = 128
    """Maximum tokens per response, including the end token."""
    seed: Annotated[int, Meta(ge=0, le=2**53)] = 0
    dimensions: Annotated[int, Meta(ge=0, le=limits.DIMENSIONS_MAX)] = 0  # embedding size; 0 generates text
    cut: bool = False  # truncate an embedding input that exceeds the context, instead of refusing it
    logprobs: Annotated[int, Meta(ge=0, le=limits.TOP_LOGPROBS_MAX)] | None = None
    """The number of most likely alternatives to report with each token. None reports no log probabilities."""
    salt: Annotated[str, Meta(max_length=64)] = ""
    """Partitions the prefix cache, which prevents a timing side channel. A buyer uses one salt per customer."""
    thinking: bool | UnsetType = UNSET  # the chat template's reasoning switch; absent for the model's default
    tools: Annotated[tuple[Tool, ...], Meta(max_length=limits.TOOLS_MAX)] | UnsetType = UNSET
    tool_choice: Literal["required"] | UnsetType = UNSET  # absent if the model decides whether to call a tool
    single_call: bool | UnsetType = UNSET  # allow at most one call per response
    date: Annotated[str, Meta(max_length=10, pattern=r"^[0-9]{4}-[0-9]{2}-[0-9]{2}\Z")] | UnsetType = UNSET
    """The date that the chat template sees, as YYYY-MM-DD, so that a verifier renders the same prompt later."""
    effort: Effort | UnsetType = UNSET  # the chat template's `reasoning_effort`
    tokenized: bool | UnsetType = UNSET  # each prompt is a list of token ids (see `token_ids.py`)
    stop: Annotated[tuple[StopSequence, ...], Meta(max_length=limits.STOP_SEQUENCES_MAX)] | UnsetType = UNSET
    """A response's text ends before the first of these, and its tokens with the one that completes it."""

    def dialogue(self, index: int) -> tuple[Turn, ...]:
        """Return the input for one prompt: the system prompt if there is one, the earlier turns, and the prompt.

        The prompt is empty, and left out, if the dialogue ends with a tool's result or a turn with images.
        """
        system = (Turn("system", self.system),) if self.system else ()
        prompt = (Turn("user", self.prompts[index]),) if self.prompts[index] else ()
        return (*system, *self.turns, *prompt)

    def with_dialogue(self, turns: Sequence[Turn]) -> InferTask:
        """Return the task with `turns` as its turns and its only prompt. They end with a user's or a tool's turn."""
        if turns[-1].role == "user" and not turns[-1].images:
            return msgspec.structs.replace(self, turns=tuple(turns[:-1]), prompts=(turns[-1].text,))
        return msgspec.structs.replace(self, turns=tuple(turns), prompts=("",))

    @property
    def images(self) -> tuple[Image, ...]:
        """The images of all turns."""
        return tuple(image for turn in self.turns for image in turn.images or ())

    @property
    def uses_tools(self) -> bool:
        """Whether the task defines tools, or has calls or their results in its turns."""
        return bool(self.tools) or any(turn.calls or turn.role == "tool" for turn in self.turns)

    def shared_texts(self) -> dict[str, str]:
        """Return every non-empty text that the model reads besides the prompts, by the path of its field."""
        texts = {"system": self.system, "begun": self.begun}
        parts: dict[str, Tool | Turn | ToolCall] = {f"tools[{i}]": tool for i, tool in enumerate(self.tools or ())}
        for index, turn in enumerate(self.turns):
            parts[f"turns[{index}]"] = turn
            parts |= {f"turns[{index}].calls[{i}]": call for i, call in enumerate(turn.calls or ())}
        for path, part in parts.items():
            for name, value in msgspec.structs.asdict(part).items():
                if isinstance(value, str) and name != "role":
                    texts[f"{path}.{name}"] = value
        return {path: text for path, text in texts.items() if text}


def max_prompt_tokens(task: InferTask) -> int:
    """Return the most input tokens that a buyer pays for: one per byte, plus allowances for template and images.

    A model may read more, for example a long default system prompt. The excess is free.
    """
    parts = len(task.tools or ()) + sum(1 + len(turn.calls or ()) for turn in task.turns)
    shared_tokens = sum(len(text.encode()) for text in task.shared_texts().values())
    shared_tokens += limits.FRAMING_TOKENS_MAX + parts * limits.TURN_TOKENS_MAX
    shared_tokens += len(task.images) * limits.IMAGE_TOKENS_MAX
    return sum(len(prompt.encode()) + shared_tokens for prompt in task.prompts)


def max_quiet_s(task: InferTask, *, has_output: bool = False) -> float:
    """Return how long a slow model may need for a task before its first output or, with `has_output`, its next one.

    It has to read the prompt first. A tool call may be held back until it is complete, as Ollama does.
    """
    prefill_s = 0 if has_output else max_prompt_tokens(task) / PREFILL_BYTES_PER_S_MIN
    call_s = task.num_predict / limits.TOKENS_PER_S_ASSUMED if task.tools else 0
    return min(prefill_s + call_s, QUIET_MAX_S)


def max_billable_tokens(task: InferTask) -> int:
    """Return an upper bound on a task's billable tokens. An input token counts less than an output token."""
    output_tokens = 0 if task.dimensions else len(task.prompts) * task.num_predict
    return max_prompt_tokens(task) * limits.PROMPT_TOKEN_UNITS + output_tokens * limits.GENERATED_TOKEN_UNITS


@dataclass(frozen=True, slots=True)
class TokensGenerated:
    """One chunk of a streamed response. Backends that report only text leave `tokens` empty.

    A chunk without any output reports progress: its `prompt_tokens` are the input tokens that were read so far.
    """

    prompt_index: int
    position: int  # index of the first of `tokens` in the response; without tokens, the index of the chunk
    tokens: Tokens
    text: str  # the added text; empty in the middle of a character, or if the chunk only marks the end
    last: bool  # true for exactly one chunk of each response, the final one
    prompt_tokens: InputTokenCount = 0  # input tokens, including the system prompt; 0 while unknown
    stop_reason: StopReason | None = None  # set in the final chunk
    vector: Vector = b""  # the embedding, if requested, as little-endian float32
    logprobs: tuple[TokenLogprobs, ...] = ()  # one entry for each of `tokens`, if requested
    reasoning: str = ""  # the added reasoning, without its tags
    calls: tuple[CallDelta, ...] = ()
    cached_tokens: InputTokenCount = 0  # those of `prompt_tokens` that came from the prefix cache
    cpu_notice: str = ""  # why the model runs on the CPU, although the node has a GPU
    is_batched: bool = False  # the backend limits its own rate of chunks, so they must not be held back again
    stop_sequence: StopSequence = ""  # in the final chunk, the one that has ended the response


@dataclass(frozen=True, slots=True)
class Generated:
    """The complete response to one prompt, which a worker claims and is paid for."""

    prompt_index: int
    text: str
    tokens: Tokens  # includes the end token; empty if the backend reports only text
    prompt_tokens: InputTokenCount  # tokens of system text and prompt
    generated_tokens: Annotated[int, Meta(ge=0, le=limits.PREDICT_MAX)]
    stop_reason: StopReason
    compute_ms: int
    trace: bytes
    """The logit of each chosen token as little-endian float32. A verifier's may differ by rounding.
    It is empty if the backend has no logits, or if they are withheld."""
    vector: Vector = b""  # the embedding, if one was requested instead of text
    reasoning: str = ""
    calls: tuple[ToolCall, ...] = ()


@dataclass(frozen=True, slots=True)
class InferenceCheck:
    """A verifier's verdict on one response."""

    ok: bool
    exact_ppm: int  # share of tokens that are the verifier's own best choice, in parts per million
    reason: str  # one line that names the invalid field or token; empty if `ok`
    trace: bytes
    """The logits of the claimed tokens as the verifier computed them.
    They are empty if the claim was refused before any computation."""
    excess_ppm: int = 0  # the deviation, where 10^6 is the most that different hardware can explain
