"""Generates one response in the background, and buffers it until the buyer has signed for it."""

from __future__ import annotations

import math
import struct
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import zip_longest
from typing import Any, TypeVar

import msgspec
import trio
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ....protocol.causes import shortened
from ....protocol.errors import CyxError, LocalError, TransientError
from ....protocol.evidence.replies import claimed_response, read_reply
from ....protocol.evidence.responses import ResponseOutput
from ....protocol.inference import CallDelta, TokenLogprobs, TokensGenerated, max_quiet_s, merge_calls
from ....protocol.limits.compute import CONTEXT_MAX
from ....protocol.limits.conversation import (
    FIRST_TOKEN_S,
    KEEPALIVE_S,
    PIECE_INTERVAL_S,
    PIECE_LOGPROBS_MAX,
    PIECE_MAX_CHARS,
    PIECE_TOKENS_MAX,
    PIECES_MAX,
    PROGRESS_INTERVAL_S,
    QUIET_MAX_S,
    UNCOUNTED_CHARS_PER_TOKEN,
)
from ....protocol.messages.conversation import Answered, Outcome, Piece, Prompt, PromptRefusal
from ....protocol.pool_ids import is_replayed
from ....protocol.ports.compute import InferenceSession, Models
from ....protocol.ports.transport import Stream
from ....scheduler.wire.supervision import plain_nursery
from .refusals import encode_refusal
from .usage import FREE, UsageMeter, billable_tokens

S = TypeVar("S", str, bytes, tuple[TokenLogprobs, ...])


@dataclass(slots=True)
class PendingResponse:
    """The response to `prompt`, independent of any stream. `answered` is set once it has ended."""

    usage: UsageMeter
    prompt: Prompt
    pieces: list[Piece] = field(default_factory=list)
    answered: Answered | None = None
    ended: trio.Event = field(default_factory=trio.Event)
    _sent: int = 0  # The number of pieces already handed to a stream.
    _input_tokens: int = 0
    _output_tokens: int = 0
    _reported_counts: tuple[int, int] = (0, 0)
    _abort_reason: str = ""
    _stop_sequence: str = ""
    _loaded_at: float = math.inf
    _output_at: float | None = None  # The time of the latest output.
    _has_token_ids: bool = False
    _is_batched: bool = False  # The backend limits its own rate of chunks.
    _began: trio.Event = field(default_factory=trio.Event)  # Set by the first text, or by the end.
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    _changed: trio.Event = field(default_factory=trio.Event)

    async def write(self, models: Models) -> None:
        """Generate the response, or verify the reply attached to the prompt. Expected errors become its outcome."""
        try:
            with self._scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._keep_alive)
                    async with models.session(self.usage.order.model, self.prompt.task) as session:
                        self._loaded_at = trio.current_time()
                        await (self._verify_reply(session, models) if self.prompt.reply else self._generate(session))
            if self.answered is None:
                self.end("failed" if self._abort_reason else "stopped", reason=self._abort_reason)
        except LocalError as error:
            reason, refusal = encode_refusal(error)
            self.end("refused", reason=reason, refusal=refusal)
        except CyxError as error:
            self.end("failed", reason=str(error))

    async def _keep_alive(self) -> None:
        """Send pieces without output while the model loads or may still be working, so that the buyer keeps waiting."""
        task = self.prompt.task
        first_output_s = max_quiet_s(task)
        next_output_s = max_quiet_s(task, has_output=True)
        if self.prompt.reply:  # Verifying takes as long as generating.
            first_output_s = QUIET_MAX_S
        started_at = sent_at = trio.current_time()
        while True:
            with trio.move_on_after(PROGRESS_INTERVAL_S):
                await self.ended.wait()
            if self.ended.is_set():
                return
            now = trio.current_time()
            if self._output_at is not None:
                if PROGRESS_INTERVAL_S <= now - self._output_at < next_output_s:
                    self._add_status("writing a tool call")
            elif 0 <= now - self._loaded_at < first_output_s:
                length = f": {self._input_tokens:,} tokens" if self._input_tokens else ""
                self._add_status(f"reading the prompt{length}")
            elif now - started_at >= FIRST_TOKEN_S:
                raise self._timeout_error(now - started_at)
            elif now - sent_at >= KEEPALIVE_S:
                sent_at = now
                self._add_status("")

    def _timeout_error(self, waited_s: float) -> CyxError:
        """Return the error for a missing first token. If the time went into the prompt, a retry would not help."""
        if trio.current_time() - self._loaded_at < waited_s / 2:
            return TransientError(f"the model was loading or busy for most of {waited_s:.0f} s: retry later")
        fix = "shorten the prompt, or choose a faster node"
        return LocalError(f"the node could not read it within {waited_s:.0f} s", fix=fix)

    async def _generate(self, session: InferenceSession) -> None:
        answers = await session.generate(self._on_tokens)
        self._input_tokens = sum(answer.prompt_tokens for answer in answers)
        self._output_tokens = sum(answer.generated_tokens for answer in answers)
        # If any of several texts was cut short, report its stop reason.
        self.end(next((answer.stop_reason for answer in answers if answer.stop_reason != "end"), "end"))

    async def _verify_reply(self, session: InferenceSession, models: Models) -> None:
        offers = [offer for offer in models.offers() if offer.model == self.usage.order.model]
        claimed = claimed_response(read_reply(self.prompt.reply), 0)
        check = await session.check(claimed)
        if any(is_replayed(pool) for offer in offers for pool in offer.pools):
            self._output_tokens = len(claimed.tokens)
        self._input_tokens = claimed.prompt_tokens + len(claimed.tokens) - self._output_tokens
        self.end("judged", check.excess_ppm, check.reason)

    def end(
        self, outcome: Outcome, excess_ppm: int = 0, reason: str = "", refusal: PromptRefusal | UnsetType = UNSET
    ) -> None:
        """Finish the response with its outcome and its token counts, and bill at most what the buyer accepts."""
        if outcome in FREE:
            self._input_tokens = self._output_tokens = 0
        elif self._output_tokens and not self._input_tokens:  # Ollama reports counts only if it is not stopped.
            texts = (*self.prompt.task.prompts, *self.prompt.task.shared_texts().values())
            self._input_tokens = sum(map(len, texts)) // UNCOUNTED_CHARS_PER_TOKEN
        output = ResponseOutput(
            "".join(piece.text for piece in self.pieces),
            tuple(piece.vector for piece in self.pieces if piece.vector),
            "".join(piece.reasoning or "" for piece in self.pieces),
            merge_calls(delta for piece in self.pieces for delta in piece.calls or ()),
        )
        billed_tokens = billable_tokens(self.prompt, output, self._input_tokens, self._output_tokens)
        self.answered = Answered(
            job=self.prompt.job,
            number=self.prompt.number,
            outcome=outcome,
            prompt_tokens=self._input_tokens,
            generated_tokens=self._output_tokens,
            units=self.usage.total(*billed_tokens),
            excess_ppm=excess_ppm,
            digest=output.digest,
            stop_sequence=self._stop_sequence or UNSET,
            reason=shortened(reason),
            refusal=refusal,
        )
        self._began.set()
        self.ended.set()
        self._notify()

    def stop(self) -> None:
        """Stop generating, and use the output so far as the response."""
        self._scope.cancel()

    def abort(self, reason: str) -> None:
        """Abandon an unfinished response. It is not billed, and the buyer retries with another worker."""
        self._abort_reason = reason
        self._scope.cancel()

    async def deliver(self, stream: Stream, seal: Callable[[msgspec.Struct], bytes]) -> None:
        """Stream the pieces as they are generated, followed by the outcome.

        New pieces are sent at most once per PIECE_INTERVAL_S, except for the first text, the end, and those that the
        backend has batched itself. Raises PeerUnreachable if the stream fails.
        """
        sent = 0
        while self.answered is None or sent < len(self.pieces):
            if sent == len(self.pieces):
                await self._changed.wait()
                continue
            sent += 1
            self._sent = max(self._sent, sent)
            await stream.send(seal(self.pieces[sent - 1]))
            if sent == len(self.pieces) and not self._is_batched:
                with trio.move_on_after(PIECE_INTERVAL_S):
                    await (self.ended if self._began.is_set() else self._began).wait()
        await stream.send(seal(self.answered))

    async def _on_tokens(self, event: TokensGenerated) -> None:
        if event.vector:
            self._input_tokens += event.prompt_tokens
        elif not self.prompt.task.dimensions:
            self._input_tokens = max(self._input_tokens, event.prompt_tokens)
        has_text = bool(event.text or event.reasoning or event.calls)
        if (has_text or event.last) and not event.vector:
            self._report_counts(event.cached_tokens, event.cpu_notice)
        self._is_batched = event.is_batched
        self._stop_sequence = event.stop_sequence
        if has_text:
            self._began.set()
        if has_text or event.tokens or event.vector or event.logprobs:
            if not event.vector:  # The next text has yet to be read, so that status goes on.
                self._output_at = trio.current_time()
            if event.tokens:
                self._output_tokens += len(event.tokens)
                self._has_token_ids = True
            elif has_text and not self._has_token_ids:
                self._output_tokens += 1  # A server that returns no token ids usually sends one token per event.
            self._add_output(event)
        await trio.lowlevel.checkpoint()

    def _report_counts(self, cached_tokens: int, cpu_notice: str) -> None:
        """Send the input token counts ahead of the output, or as soon as the model's server reveals them."""
        input_tokens = min(self._input_tokens, CONTEXT_MAX)
        counts = input_tokens, max(self._reported_counts[1], min(cached_tokens, input_tokens))
        if counts != self._reported_counts:
            self._reported_counts = counts
            self._add_piece(input_counts=counts, cpu_notice=cpu_notice or UNSET)

    def _add_output(self, event: TokensGenerated) -> None:
        """Append an event's output, in as many pieces as their size limits require."""
        text = event.text
        reasoning = event.reasoning
        if text:  # The tokens and their log probabilities belong with the text.
            for part in _slices(reasoning, PIECE_MAX_CHARS):
                self._add_piece(reasoning=part)
            reasoning = ""
        contents: list[dict[str, Any]] = [{"reasoning": part} for part in _slices(reasoning, PIECE_MAX_CHARS)]
        contents += [{"text": part} for part in _slices(text, PIECE_MAX_CHARS)]
        for delta in event.calls:
            # A model may ignore the limit on calls, and the buyer would take that for cheating.
            if self.prompt.task.tools and not (self.prompt.task.single_call and delta.index):
                for position, part in enumerate(_slices(delta.arguments, PIECE_MAX_CHARS) or [""]):
                    contents.append({"calls": (CallDelta(delta.index, "" if position else delta.name, part),)})
        if event.vector:
            contents.append({"vector": event.vector})
        tokens = _slices(struct.pack(f"<{len(event.tokens)}I", *event.tokens), 4 * PIECE_TOKENS_MAX)
        logprobs = _slices(event.logprobs, PIECE_LOGPROBS_MAX)
        for content, token_part, logprob_part in zip_longest(contents, tokens, logprobs):
            self._add_piece(tokens=token_part or b"", logprobs=logprob_part or (), **content or {})

    def _add_status(self, status: str) -> None:
        self._add_piece(status=status or UNSET)

    def _add_piece(self, text: str = "", tokens: bytes = b"", **fields: Any) -> None:
        """Append a piece, or merge it into the previous one if that has not been sent yet."""
        sequence = len(self.pieces)
        piece = Piece(
            job=self.prompt.job, number=self.prompt.number, sequence=sequence, text=text, tokens=tokens, **fields
        )
        if self._sent < sequence and (merged := _merge(self.pieces[-1], piece)):
            self.pieces[-1] = merged
        elif sequence < PIECES_MAX:
            self.pieces.append(piece)
        else:
            self.stop()
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()


def _slices(values: S, size: int) -> list[S]:
    return [values[start : start + size] for start in range(0, len(values), size)]


def _merge(first: Piece, second: Piece) -> Piece | None:
    """Return two pieces as one, or None if that would be too large or change the order of their output."""
    if second.vector or second.logprobs or second.status or second.input_counts:
        return None
    if len(first.tokens + second.tokens) > 4 * PIECE_TOKENS_MAX:
        return None
    merged = replace(first, tokens=first.tokens + second.tokens)
    if second.calls:
        if not first.calls or second.calls[0].name:
            return None
        content = first.calls[0].arguments + second.calls[0].arguments
        merged = replace(merged, calls=(replace(first.calls[0], arguments=content),))
    elif second.reasoning:
        if not first.reasoning:
            return None
        content = first.reasoning + second.reasoning
        merged = replace(merged, reasoning=content)
    elif second.text and (first.calls or first.reasoning):
        return None
    else:
        content = first.text + second.text
        merged = replace(merged, text=content)
    return merged if len(content) <= PIECE_MAX_CHARS else None
