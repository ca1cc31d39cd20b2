"""Text generation and verification for the torch backend, written as generators.

The generators yield events, or None as a heartbeat, and return the outcome. Verification is one pass over the prompt
and the claimed tokens (a teacher-forced prefill), which is many times cheaper than generation.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Generator, Sequence

import numpy as np
from numpy.typing import NDArray

from ....executor.device.failures import translate_torch_errors
from ....executor.limits import TOKENS_DELAY_MAX_MS
from ....protocol.errors import LocalError, PromptError
from ....protocol.inference import Generated, InferenceCheck, InferTask, StopReason, TokenLogprobs, TokensGenerated
from ....protocol.language_model import check_task
from .claimed_text import ResponseText, judge, malformed, refusal
from .constrained import GrammarCursor
from .engine import Engine
from .logprobs import token_logprobs
from .penalties import penalised
from .sampling import SamplingParameters, choose, gaps

Encode = Callable[[InferTask, int], tuple[int, ...]]


def encode_prompts(task: InferTask, encode: Encode, context: int) -> tuple[tuple[int, ...], ...]:
    """Tokenize each prompt of a task. Raises LocalError if the task is invalid or a prompt fills the context."""
    check_task(task)
    if task.dimensions:
        raise LocalError(
            "the model generates text and does not return embeddings", field="task.dimensions", fix="use another model"
        )
    prompts = list[tuple[int, ...]]()
    for index in range(len(task.prompts)):
        tokens = encode(task, index)
        prompts.append(tokens)
        if len(tokens) >= context:
            message = f"has {len(tokens)} tokens including earlier messages, and the context of the model is {context}"
            raise PromptError(
                message,
                field=f"task.prompts[{index}]",
                fix=f"at most {context - 1}",
                is_too_long=True,
                token_counts=(len(tokens), context),
            )
    return tuple(prompts)


class TextGenerator:
    """A loaded model together with a validated, tokenized task."""

    def __init__(self, engine: Engine, task: InferTask) -> None:
        """Tokenize the task's prompts. Raises LocalError if the task does not suit the model."""
        self.engine = engine
        self.task = task
        self.prompts = encode_prompts(task, engine.encode, engine.context)
        self._grammar_start = GrammarCursor.at_start(engine, task) if task.form else None

    def grammar_cursor(self) -> GrammarCursor | None:
        """Return a new cursor for constrained decoding, or None if the task has no output schema."""
        return None if self._grammar_start is None else self._grammar_start.copy()


def generate(generator: TextGenerator) -> Generator[TokensGenerated | None, None, tuple[Generated, ...]]:
    """Answer each prompt. Raises ExecutionFailed when the model computes NaN or infinity."""
    answers = []
    with translate_torch_errors():
        for index in range(len(generator.prompts)):
            answers.append((yield from _generate_one(generator, index)))
    return tuple(answers)


def _generate_one(generator: TextGenerator, index: int) -> Generator[TokensGenerated | None, None, Generated]:
    engine = generator.engine
    prompt = generator.prompts[index]
    sampling = SamplingParameters.of(generator.task, index)
    started = time.monotonic()
    response = ResponseText(engine, generator.task, len(prompt))
    tokens = response.tokens
    chosen_logits = list[float]()
    buffer = TokenBuffer(index, len(prompt))
    grammar = generator.grammar_cursor()
    engine.begin()
    next_input: tuple[int, ...] = prompt
    while True:
        logits = engine.advance(next_input)
        (penalised_logits,) = penalised(logits[None], generator.task.penalties, prompt, tokens)
        allowed = penalised_logits if grammar is None else grammar.allowed(penalised_logits)
        token = int(choose(allowed[None], sampling, len(tokens))[0])
        if grammar is not None:
            grammar.take(token)
        text = response.add(token)
        chosen_logits.append(float(logits[token]))
        stop = response.stop_reason
        top_count = generator.task.logprobs
        logprobs = None if top_count is None else token_logprobs(logits, token, top_count, engine.spell)
        yield buffer.push(token, text, stop, logprobs, response.stop_filter.match)
        if stop is not None:
            break
        next_input = (token,)
    # Measure before the extra pass below, so that the time reflects the generation throughput.
    elapsed_ms = round(1000 * (time.monotonic() - started))
    trace = struct.pack(f"<{len(chosen_logits)}f", *chosen_logits)
    if not engine.repeats:
        # Decoding sums in another order than a verifier's prefill, so redo the trace (docs/internals/verification.md).
        trace = b"".join([_trace(logits, part) for logits, part in _prefill(generator, prompt, tokens)])
    return Generated(index, response.text, tuple(tokens), len(prompt), len(tokens), stop, elapsed_ms, trace)


def _prefill(
    generator: TextGenerator, prompt: Sequence[int], tokens: Sequence[int]
) -> Generator[tuple[NDArray[np.float32], Sequence[int]], None, None]:
    """Prefill a response, and yield its logits and tokens in matching chunks."""
    offset = 0
    for logits in generator.engine.choices(prompt, tokens):
        yield logits, tokens[offset : offset + len(logits)]
        offset += len(logits)


def _trace(logits: NDArray[np.float32], tokens: Sequence[int]) -> bytes:
    return b"".join(struct.pack("<f", row[token]) for row, token in zip(logits, tokens, strict=True))


class TokenBuffer:
    """Batches tokens so that fast models send fewer events.

    Buffered tokens are sent with the first token that arrives TOKENS_DELAY_MAX_MS or more after the last event. A
    slower model therefore sends each token immediately.
    """

    def __init__(self, prompt_index: int, prompt_tokens: int, clock: Callable[[], float] = time.monotonic) -> None:
        self._index = prompt_index
        self._prompt_tokens = prompt_tokens
        self._position = 0
        self._clock = clock
        self._text = ""
        self._pending: list[int] = []
        self._logprobs: list[TokenLogprobs] = []
        self._sent_at = float("-inf")

    def push(
        self,
        token: int,
        text: str,
        stop: StopReason | None,
        logprobs: TokenLogprobs | None = None,
        stop_sequence: str = "",
    ) -> TokensGenerated | None:
        """Add a token with its text, and return an event if one is due."""
        now = self._clock()
        last = stop is not None
        self._pending.append(token)
        self._text += text
        self._logprobs += [] if logprobs is None else [logprobs]
        if not last and 1000 * (now - self._sent_at) < TOKENS_DELAY_MAX_MS:
            return None
        tokens = tuple(self._pending)
        self._pending = []
        self._sent_at = now
        event = TokensGenerated(
            self._index,
            self._position,
            tokens,
            self._text,
            last,
            self._prompt_tokens,
            stop,
            logprobs=tuple(self._logprobs),
            stop_sequence=stop_sequence,
        )
        self._text = ""
        self._logprobs.clear()
        self._position += len(tokens)
        return event


def check(generator: TextGenerator, claimed: Generated) -> Generator[None, None, InferenceCheck]:
    """Verify a claimed response. An invalid claim yields a verdict, never an exception."""
    reason = malformed(claimed, generator.engine, generator.prompts, generator.task)
    if reason:
        return refusal(reason)
    prompt = generator.prompts[claimed.prompt_index]
    sampling = SamplingParameters.of(generator.task, claimed.prompt_index)
    token_gaps = list[float]()
    trace = b""
    grammar = generator.grammar_cursor()
    yield
    with translate_torch_errors():
        for logits, tokens in _prefill(generator, prompt, claimed.tokens):
            prefix = claimed.tokens[: len(token_gaps) + len(logits) - 1]
            penalised_logits = penalised(logits, generator.task.penalties, prompt, prefix)
            allowed = penalised_logits if grammar is None else grammar.mask_claimed(penalised_logits, tokens)
            token_gaps += gaps(allowed, sampling, len(token_gaps), tokens)
            trace += _trace(logits, tokens)
            yield
    return judge(claimed, token_gaps, trace, generator.engine.tolerance)
