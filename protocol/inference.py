"""What an inference is asked for and what comes out of it: tasks, tokens, results.

Pure data. A task names prompts and sampling parameters without any freedom (seed, temperature, top k), so that a
result can be checked. The bounds stand once, in the types: bytes from a peer are refused by the codec, a user's values
by `executor/text/model.py` `check_task`, with field and fix, and with the rules that concern several fields.
docs/inference.md describes the sampling. No floats: `_micro` is 10^-6.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from .limits import compute as limits
from .limits.shared import MICRO

ModelName = Annotated[str, Meta(max_length=limits.MODEL_NAME_MAX_CHARS, pattern=r"^[A-Za-z0-9][A-Za-z0-9._:/-]*\Z")]
"""As a person or a model server calls it, for example 'smollm2:135m'."""
ModelKind = Literal["torch", "gguf", "ollama", "server"]  # our own program, llama.cpp, Ollama, or another server
LOCAL_KINDS = ("torch", "gguf")  # a node computes these from files, so jurors can; a model server has the others
StopReason = Literal["end", "length", "context"]  # its end token; `num_predict` tokens; no room in the context
Penalty = Annotated[int, Meta(ge=-limits.PENALTY_MICRO_MAX, le=limits.PENALTY_MICRO_MAX)]
Repetition = Annotated[int, Meta(ge=MICRO**2 // limits.REPETITION_MICRO_MAX, le=limits.REPETITION_MICRO_MAX)]
PromptText = Annotated[str, Meta(max_length=limits.PROMPT_MAX_BYTES)]
Likely = tuple[Annotated[bytes, Meta(max_length=limits.TOKEN_TEXT_MAX_BYTES)], Annotated[int, Meta(ge=-(2**53), le=0)]]
"""The text of a token, and the natural logarithm of its probability, scale 10^6."""
Odds = Annotated[tuple[Likely, ...], Meta(min_length=1, max_length=limits.LIKELIEST_MAX + 1)]
"""At one place of an answer: the chosen token, then the likeliest ones, as the model alone sees it: before penalties,
temperature, top k, top p and form."""
Tokens = tuple[Annotated[int, Meta(ge=0, lt=2**32)], ...]
Read = Annotated[int, Meta(ge=0, le=limits.CONTEXT_MAX)]
Vector = Annotated[bytes, Meta(max_length=4 * limits.DIMENSIONS_MAX)]


class Turn(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One turn of a dialogue."""

    role: Literal["system", "user", "assistant"]
    text: PromptText


class Penalties(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """How much less likely a token becomes that the text already has; what is below 0, or 1, makes it likelier."""

    frequency_micro: Penalty = 0  # taken from its logit for each time that the answer has it
    presence_micro: Penalty = 0  # taken once, if the answer has it
    repetition_micro: Repetition = MICRO  # divides the logit of a token of prompt or answer, or multiplies one below 0
    window: Annotated[int, Meta(ge=0, le=limits.CONTEXT_MAX)] = 0  # last tokens that count for repetition; 0: all


class InferTask(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Prompts, and how each is to be continued. With equal fields and model every honest worker gives one answer."""

    prompts: Annotated[tuple[PromptText, ...], Meta(min_length=1, max_length=limits.PROMPTS_MAX)]
    system: PromptText = ""  # stands before each prompt; how, is a matter of the backend
    turns: Annotated[tuple[Turn, ...], Meta(max_length=limits.TURNS_MAX)] = ()  # before each prompt, the oldest first
    begun: PromptText = ""  # how each answer begins: it is read, and the answer goes on from there
    plain: bool = False  # a prompt is a text to be continued, and is not put into the model's chat template
    form: Annotated[str, Meta(max_length=limits.FORM_MAX_BYTES)] = ""  # JSON schema of each answer; '' leaves it free
    temperature_micro: Annotated[int, Meta(ge=0, le=limits.TEMPERATURE_MICRO_MAX)] = 0  # 0 is greedy
    top_k: Annotated[int, Meta(ge=1, le=limits.TOP_K_MAX)] = 40  # of the likeliest tokens; without effect when greedy
    top_p_ppm: Annotated[int, Meta(ge=1, le=MICRO)] = MICRO  # as few of them as have this share of all probability
    min_p_ppm: Annotated[int, Meta(ge=0, le=MICRO)] = 0
    """Of them only those that are at least so likely, as a share of the likeliest one's probability."""
    penalties: Penalties | None = None  # on saying something again
    num_predict: Annotated[int, Meta(ge=1, le=limits.PREDICT_MAX)] = 128  # tokens for each, the end token included
    seed: Annotated[int, Meta(ge=0, le=2**53)] = 0
    dimensions: Annotated[int, Meta(ge=0, le=limits.DIMENSIONS_MAX)] = 0  # of the vector to make of each text; 0: none
    cut: bool = False  # of such a text only the beginning is read that fits the context; else one too long is refused
    logprobs: Annotated[int, Meta(ge=0, le=limits.LIKELIEST_MAX)] | None = None
    """Each token comes with its probability, and with those of so many of the likeliest; None: without."""
    salt: Annotated[str, Meta(max_length=64)] = ""
    """Whoever has another one cannot find out by the clock what was read. Of a buyer: whom it asks for."""
    thinking: bool | UnsetType = UNSET  # whether a model whose template has this switch thinks; absent: its default

    def dialogue(self, index: int) -> tuple[Turn, ...]:
        """All that the answer to a prompt follows: the system text if there is one, earlier turns, the prompt."""
        system = (Turn("system", self.system),) if self.system else ()
        return (*system, *self.turns, Turn("user", self.prompts[index]))


def max_prompt_tokens(task: InferTask) -> int:
    """Most tokens that are read for all prompts: one a byte, and some for the model's own framing of each."""
    turns = sum(len(turn.text.encode()) + limits.TURN_TOKENS_MAX for turn in task.turns)
    each = len(task.system.encode()) + turns + len(task.begun.encode()) + limits.FRAMING_TOKENS_MAX
    return sum(len(prompt.encode()) + each for prompt in task.prompts)


def max_billable_tokens(task: InferTask) -> int:
    """Tokens of the longest answers to all prompts, as contracts weigh them: a token that is read counts for less."""
    written = 0 if task.dimensions else len(task.prompts) * task.num_predict
    return max_prompt_tokens(task) * limits.PROMPT_TOKEN_UNITS + written * limits.GENERATED_TOKEN_UNITS


@dataclass(frozen=True, slots=True)
class TokensGenerated:
    """A piece of an answer as it grows. Backends that only know text leave `tokens` empty."""

    prompt_index: int
    position: int  # of the first of `tokens` in the answer, 0-based; without tokens, the number of pieces before
    tokens: Tokens
    text: str  # what these tokens add to the text; empty in the middle of a character, and where only the end is told
    last: bool  # whether the answer ends here: every answer has one such piece, and none after it
    prompt_tokens: Read = 0  # of system text and prompt; 0 while the backend does not know
    stop_reason: StopReason | None = None  # why it ends here
    vector: Vector = b""  # that the text has become, if that was asked: float32, little-endian
    logprobs: tuple[Odds, ...] = ()  # for each of `tokens`, if that was asked


@dataclass(frozen=True, slots=True)
class Generated:
    """The finished answer to one prompt: what a worker claims and is paid for."""

    prompt_index: int
    text: str
    tokens: Tokens  # all that were chosen, the end token included; empty when the backend knows only text
    prompt_tokens: Read  # tokens of system text and prompt
    generated_tokens: Annotated[int, Meta(ge=0, le=limits.PREDICT_MAX)]
    stop_reason: StopReason
    compute_ms: int
    trace: bytes
    """Little-endian float32 logit of each chosen token, to the bit what a verifier of the class computes; empty when
    the backend knows none, or while it is sealed."""
    vector: Vector = b""  # instead of an answer, if that was asked


@dataclass(frozen=True, slots=True)
class InferenceCheck:
    """A verifier's judgement of one Generated."""

    ok: bool
    exact_ppm: int  # share of tokens that are the verifier's own best choice, in parts per million
    reason: str  # why not; empty when ok. One line that names the field or the token.
    trace: bytes
    """Logit bits of the claimed tokens as the verifier computed them: equal among verifiers of a class, and not a copy
    of the worker's. Its digest proves the replay. Empty when the claim was refused before anything was computed."""
    excess_ppm: int = 0  # how far from honest: beyond 10^6 it is more than other machines' arithmetic may cause
