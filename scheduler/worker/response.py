"""Generates one response in the background, and buffers it until the buyer has signed for it."""

from __future__ import annotations

import math
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
import trio
from msgspec.structs import replace

from ...protocol.causes import shortened
from ...protocol.errors import CyxError, LocalError, TransientError
from ...protocol.evidence.replies import claimed_response, read_reply
from ...protocol.inference import TokensGenerated
from ...protocol.limits.conversation import (
    FIRST_TOKEN_S,
    KEEPALIVE_S,
    PIECE_INTERVAL_S,
    PIECE_MAX_CHARS,
    PIECES_MAX,
)
from ...protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ...protocol.ports.compute import InferenceSession, Models
from ...protocol.ports.transport import Stream
from ..contract.usage import FREE, UsageMeter, digest_of
from ..wire.supervision import plain_nursery


@dataclass(slots=True)
class PendingResponse:
    """The response to `prompt`, independent of any stream. `answered` is set once it has ended."""

    usage: UsageMeter
    prompt: Prompt
    pieces: list[Piece] = field(default_factory=list)
    answered: Answered | None = None
    _sent: int = 0  # The number of pieces already handed to a stream.
    _input_tokens: int = 0
    _output_tokens: int = 0
    _abort_reason: str = ""
    _loaded_at: float = math.inf
    _first_token: trio.Event = field(default_factory=trio.Event)  # Set at the first token or at the end.
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    _changed: trio.Event = field(default_factory=trio.Event)
    _ended: trio.Event = field(default_factory=trio.Event)

    async def write(self, models: Models) -> None:
        """Generate the response, or verify the reply attached to the prompt. Expected errors become its outcome."""
        try:
            with self._scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._keep_alive)
                    async with models.session(self.usage.order.model, self.prompt.task) as session:
                        self._loaded_at = trio.current_time()
                        await (self._verify_reply(session) if self.prompt.reply else self._generate(session))
            if self.answered is None:
                self.end("failed" if self._abort_reason else "stopped", reason=self._abort_reason)
        except CyxError as error:
            self.end("refused" if isinstance(error, LocalError) else "failed", reason=str(error))

    async def _keep_alive(self) -> None:
        """Send empty pieces until the first token, so that the buyer does not time out.

        After FIRST_TOKEN_S this raises TransientError if the model was mostly loading or busy. It raises LocalError if
        the time went into the prompt, since a retry would take just as long.
        """
        with trio.move_on_after(FIRST_TOKEN_S):
            while True:
                with trio.move_on_after(KEEPALIVE_S):
                    await self._first_token.wait()
                if self._first_token.is_set():
                    return
                self._add(TokensGenerated(0, 0, (), "", last=False))
        if self._first_token.is_set():
            return
        if trio.current_time() - self._loaded_at < FIRST_TOKEN_S / 2:
            raise TransientError(f"the model was loading or busy for most of {FIRST_TOKEN_S:.0f} s: retry later")
        fix = "shorten the prompt, or choose a faster node"
        raise LocalError(f"the node could not read it within {FIRST_TOKEN_S:.0f} s", fix=fix)

    async def _generate(self, session: InferenceSession) -> None:
        answers = await session.generate(self._on_tokens)
        self._input_tokens = sum(answer.prompt_tokens for answer in answers)
        self._output_tokens = sum(answer.generated_tokens for answer in answers)
        # If any of several texts was cut short, report its stop reason.
        self.end(next((answer.stop_reason for answer in answers if answer.stop_reason != "end"), "end"))

    async def _verify_reply(self, session: InferenceSession) -> None:
        claimed = claimed_response(read_reply(self.prompt.reply), 0)
        check = await session.check(claimed)
        self._input_tokens = claimed.prompt_tokens + len(claimed.tokens)
        self.end("judged", check.excess_ppm, check.reason)

    def end(self, outcome: Outcome, excess_ppm: int = 0, reason: str = "") -> None:
        """Finish the response with its outcome and its billable token counts."""
        if outcome in FREE:
            self._input_tokens = self._output_tokens = 0
        digest = digest_of("".join(piece.text for piece in self.pieces), (piece.vector for piece in self.pieces))
        self.answered = Answered(
            job=self.prompt.job,
            number=self.prompt.number,
            outcome=outcome,
            prompt_tokens=self._input_tokens,
            generated_tokens=self._output_tokens,
            units=self.usage.total(self._input_tokens, self._output_tokens),
            excess_ppm=excess_ppm,
            digest=digest,
            reason=shortened(reason),
        )
        self._first_token.set()
        self._ended.set()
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

        New pieces are sent at most once per PIECE_INTERVAL_S. Raises PeerUnreachable if the stream fails.
        """
        sent = 0
        while self.answered is None or sent < len(self.pieces):
            if sent == len(self.pieces):
                await self._changed.wait()
                continue
            sent += 1
            self._sent = max(self._sent, sent)
            await stream.send(seal(self.pieces[sent - 1]))
            if sent == len(self.pieces):
                with trio.move_on_after(PIECE_INTERVAL_S):
                    await self._ended.wait()
        await stream.send(seal(self.answered))

    async def _on_tokens(self, event: TokensGenerated) -> None:
        self._first_token.set()
        self._add(event)
        await trio.lowlevel.checkpoint()

    def _add(self, event: TokensGenerated) -> None:
        self._input_tokens = event.prompt_tokens + (self._input_tokens if event.vector else 0)
        # A server that returns no token ids usually sends one token per event.
        self._output_tokens += len(event.tokens) or bool(event.text)
        tokens = struct.pack(f"<{len(event.tokens)}I", *event.tokens)
        for start in range(0, max(1, len(event.text)), PIECE_MAX_CHARS):
            text = event.text[start : start + PIECE_MAX_CHARS]
            if len(self.pieces) == PIECES_MAX:
                self.stop()
                break
            piece = Piece(
                job=self.prompt.job,
                number=self.prompt.number,
                sequence=len(self.pieces),
                text=text,
                tokens=b"" if start else tokens,
                vector=event.vector,
                logprobs=() if start else event.logprobs,
            )
            if self._can_merge(piece):
                last = self.pieces[-1]
                self.pieces[-1] = replace(last, text=last.text + text, tokens=last.tokens + piece.tokens)
            else:
                self.pieces.append(piece)
        self._notify()

    def _can_merge(self, piece: Piece) -> bool:
        """Return whether `piece` can be merged into the previous piece, which must not have been sent yet."""
        if self._sent == len(self.pieces) or piece.vector or piece.logprobs:
            return False
        return len(self.pieces[-1].text) + len(piece.text) <= PIECE_MAX_CHARS

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
