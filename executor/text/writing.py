"""Generating and checking as generators: one code for every engine, a worker process and the caller's.

They yield events, and None where they merely show that they are alive; they return the outcome. A check is one pass
over prompt and claimed tokens (a teacher-forced prefill), many times cheaper than generating was. No torch.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Generator, Sequence

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.inference import Generated, InferenceCheck, InferTask, Odds, StopReason, TokensGenerated
from ...protocol.limits.compute import TOKEN_TEXT_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ..data.tokens import TextStream
from ..device.failures import failures_named
from ..limits import TOKENS_DELAY_MAX_MS
from .claimed_text import judge, malformed, stop_reason
from .engine import Engine, text_of
from .kept import GrammarCursor, begun
from .model import EXCESS_MAX_PPM, check_task
from .penalties import penalised
from .sampling import SamplingParameters, choose, gaps

Encode = Callable[[InferTask, int], tuple[int, ...]]


def encode_prompts(task: InferTask, encode: Encode, context: int) -> tuple[tuple[int, ...], ...]:
    """The tokens of each prompt of a task; each leaves room for one more. Raises LocalError."""
    check_task(task)
    if task.dimensions:
        raise LocalError(
            "the model generates text and does not return embeddings", field="task.dimensions", fix="use another model"
        )
    prompts = list[tuple[int, ...]]()
    for index in range(len(task.prompts)):
        prompts.append(tokens := encode(task, index))
        if len(tokens) >= context:
            message = f"has {len(tokens)} tokens including earlier messages, and the context of the model is {context}"
            raise LocalError(message, field=f"task.prompts[{index}]", fix=f"at most {context - 1}")
    return tuple(prompts)


class TextGenerator:
    """A loaded model with a checked task."""

    def __init__(self, engine: Engine, task: InferTask) -> None:
        """Raises LocalError when they do not fit."""
        self.engine = engine
        self.task = task
        self.prompts = encode_prompts(task, engine.encode, engine.context)
        self._begun = begun(task)

    def kept(self, sampling: SamplingParameters) -> GrammarCursor | None:
        """What keeps an answer to the form, if the task has one."""
        return None if self._begun is None else GrammarCursor(self.engine, *self._begun, sampling)


def generate(author: TextGenerator) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]:
    """Answer each prompt. Raises ExecutionFailed when the model computes NaN or infinity."""
    answers = []
    with failures_named():
        for index in range(len(author.prompts)):
            answers.append((yield from _answer(author, index)))
    return tuple(answers)


def _answer(author: TextGenerator, index: int) -> Generator[TokensGenerated | None, None, Generated]:
    engine = author.engine
    prompt = author.prompts[index]
    sampling = SamplingParameters.of(author.task, index)
    started = time.monotonic()
    tokens = list[int]()
    chosen = list[float]()
    outbox = TokenBuffer(index, len(prompt), engine.spell)
    form = author.kept(sampling)
    engine.begin()
    fed: tuple[int, ...] = prompt
    while True:
        logits = engine.advance(fed)
        (weighed,) = penalised(logits[None], author.task.penalties, prompt, tokens)
        allowed = weighed if form is None else form.allowed(weighed)
        token = int(choose(allowed[None], sampling, len(tokens))[0])
        if form is not None:
            form.take(token)
        tokens.append(token)
        chosen.append(float(logits[token]))
        stop = stop_reason(engine, author.task, len(prompt), tokens)
        yield outbox.push(token, stop, _odds(engine, logits, token, author.task.logprobs))
        if stop is not None:
            break
        fed = (token,)
    # without a pass over the answer: the time tells how fast tokens come
    elapsed_ms = round(1000 * (time.monotonic() - started))
    trace = struct.pack(f"<{len(chosen)}f", *chosen)
    if not engine.repeats:
        # decoding adds in another order, so no verifier would have these bits (docs/inference.md)
        trace = b"".join([_trace(logits, part) for logits, part in _passed(author, prompt, tokens)])
    return _claim(author, index, tokens, stop, elapsed_ms, trace)


def _claim(
    author: TextGenerator, index: int, tokens: Sequence[int], stop: StopReason, elapsed_ms: int, trace: bytes
) -> Generated:
    text = text_of(author.engine, tokens)
    size = len(author.prompts[index])
    return Generated(index, text, tuple(tokens), size, len(tokens), stop, elapsed_ms, trace)


def _passed(
    author: TextGenerator, prompt: Sequence[int], tokens: Sequence[int]
) -> Generator[tuple[NDArray[np.float32], Sequence[int]], None, None]:
    """The tokens of an answer, part by part, beside the logits that they were chosen from."""
    done = 0
    for logits in author.engine.choices(prompt, tokens):
        yield logits, tokens[done : done + len(logits)]
        done += len(logits)


def _trace(logits: NDArray[np.float32], tokens: Sequence[int]) -> bytes:
    return b"".join(struct.pack("<f", row[token]) for row, token in zip(logits, tokens, strict=True))


def _odds(engine: Engine, logits: NDArray[np.float32], token: int, likeliest: int | None) -> Odds | None:
    """How likely the chosen token was, and the likeliest ones."""
    if likeliest is None:
        return None
    apart = logits.astype(np.float64) - logits.max()
    apart -= np.log(np.exp(apart).sum())
    best = np.argpartition(-apart, min(likeliest, len(apart) - 1))[:likeliest]
    told = [token, *best[np.argsort(-apart[best], kind="stable")].tolist()]
    return tuple((engine.spell(one)[:TOKEN_TEXT_MAX_BYTES], min(0, round(MICRO * apart[one]))) for one in told)


class TokenBuffer:
    """Gathers tokens so that fast models send fewer events. A token that waits goes with the next one after the
    interval: at an even pace it waits less than TOKENS_DELAY_MAX_MS, and a slower model sends each at once."""

    def __init__(
        self,
        prompt_index: int,
        prompt_tokens: int,
        spell: Callable[[int], bytes],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._index = prompt_index
        self._prompt_tokens = prompt_tokens
        self._position = 0
        self._spell = spell
        self._clock = clock
        self._stream = TextStream()
        self._waiting: list[int] = []
        self._odds: list[Odds] = []
        self._sent_at = float("-inf")

    def push(self, token: int, stop: StopReason | None, odds: Odds | None = None) -> TokensGenerated | None:
        """The event that is due now, if any."""
        now = self._clock()
        last = stop is not None
        self._waiting.append(token)
        self._odds += [] if odds is None else [odds]
        if not last and 1000 * (now - self._sent_at) < TOKENS_DELAY_MAX_MS:
            return None
        tokens = tuple(self._waiting)
        self._waiting = []
        self._sent_at = now
        text = self._stream.push(b"".join(map(self._spell, tokens)), last=last)
        event = TokensGenerated(
            self._index, self._position, tokens, text, last, self._prompt_tokens, stop, logprobs=tuple(self._odds)
        )
        self._odds.clear()
        self._position += len(tokens)
        return event


def check(author: TextGenerator, claimed: Generated) -> Generator[None, None, InferenceCheck]:
    """Judge a claim. Never raises for what the claim contains."""
    reason = malformed(claimed, author.engine, author.prompts, author.task)
    if reason:
        return InferenceCheck(False, 0, reason, b"", EXCESS_MAX_PPM)
    prompt = author.prompts[claimed.prompt_index]
    sampling = SamplingParameters.of(author.task, claimed.prompt_index)
    border = author.engine.tolerance.token
    below = list[float]()
    trace = b""
    form = author.kept(sampling)
    yield
    with failures_named():
        for logits, tokens in _passed(author, prompt, claimed.tokens):
            before = claimed.tokens[: len(below) + len(logits) - 1]
            weighed = penalised(logits, author.task.penalties, prompt, before)
            allowed = weighed if form is None else form.judged(weighed, tokens)
            below += gaps(allowed, sampling, len(below), tokens, border=border)
            trace += _trace(logits, tokens)
            yield
    return judge(claimed, below, trace, author.engine.tolerance)
