"""One answer at its worker: it grows in the background, whoever listens, and is kept until it is signed for."""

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
    PIECE_MAX_CHARS,
    PIECES_APART_S,
    PIECES_MAX,
)
from ...protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ...protocol.ports.compute import InferenceSession, Models
from ...protocol.ports.transport import Stream
from ..contract.usage import FREE, UsageMeter, digest_of
from ..wire.supervision import plain_nursery


@dataclass(slots=True)
class PendingResponse:
    """The answer to `prompt`. `answered` stands once it has ended."""

    usage: UsageMeter
    prompt: Prompt
    pieces: list[Piece] = field(default_factory=list)
    answered: Answered | None = None
    _sent: int = 0  # pieces that are on their way to somebody
    _read: int = 0
    _written: int = 0
    _aborted: str = ""
    _loaded_at: float = math.inf
    _begun: trio.Event = field(default_factory=trio.Event)  # a token has come, or the end
    _scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    _changed: trio.Event = field(default_factory=trio.Event)
    _ended: trio.Event = field(default_factory=trio.Event)

    async def write(self, models: Models) -> None:
        """Answer the prompt, or judge the reply that came with it. Raises nothing but defects."""
        try:
            with self._scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._keep_alive)
                    async with models.session(self.usage.order.model, self.prompt.task) as session:
                        self._loaded_at = trio.current_time()
                        await (self._judge(session) if self.prompt.reply else self._generate(session))
            if self.answered is None:
                self.end("failed" if self._aborted else "stopped", reason=self._aborted)
        except CyxError as error:
            self.end("refused" if isinstance(error, LocalError) else "failed", reason=str(error))

    async def _keep_alive(self) -> None:
        """Send empty pieces while the model loads and reads the prompt, so that the buyer does not time out. Raises
        when that takes too long: LocalError if the prompt is to blame, since it would take as long again."""
        with trio.move_on_after(FIRST_TOKEN_S):
            while True:
                with trio.move_on_after(KEEPALIVE_S):
                    await self._begun.wait()
                if self._begun.is_set():
                    return
                self._add(TokensGenerated(0, 0, (), "", last=False))
        if self._begun.is_set():
            return
        if trio.current_time() - self._loaded_at < FIRST_TOKEN_S / 2:
            raise TransientError(f"the model was loading or busy for most of {FIRST_TOKEN_S:.0f} s: retry later")
        fix = "shorten the prompt, or choose a faster node"
        raise LocalError(f"the node could not read it within {FIRST_TOKEN_S:.0f} s", fix=fix)

    async def _generate(self, session: InferenceSession) -> None:
        answers = await session.generate(self._hear)
        self._read = sum(one.prompt_tokens for one in answers)
        self._written = sum(one.generated_tokens for one in answers)
        # of several texts, one that was cut
        self.end(next((one.stop_reason for one in answers if one.stop_reason != "end"), "end"))

    async def _judge(self, session: InferenceSession) -> None:
        claimed = claimed_response(read_reply(self.prompt.reply), 0)
        check = await session.check(claimed)
        self._read = claimed.prompt_tokens + len(claimed.tokens)
        self.end("judged", check.excess_ppm, check.reason)

    def end(self, outcome: Outcome, excess_ppm: int = 0, reason: str = "") -> None:
        """Say how it ended, and what it counts for."""
        if outcome in FREE:
            self._read = self._written = 0
        digest = digest_of("".join(one.text for one in self.pieces), (one.vector for one in self.pieces))
        self.answered = Answered(
            job=self.prompt.job, number=self.prompt.number, outcome=outcome, prompt_tokens=self._read,
            generated_tokens=self._written, units=self.usage.total(self._read, self._written), excess_ppm=excess_ppm,
            digest=digest, reason=shortened(reason),
        )  # fmt: skip
        self._begun.set()
        self._ended.set()
        self._tell()

    def stop(self) -> None:
        """Enough: what has come until now is the answer."""
        self._scope.cancel()

    def abort(self, reason: str) -> None:
        """Give up an answer that still grows. It is free, and its buyer asks another worker."""
        self._aborted = reason
        self._scope.cancel()

    async def deliver(self, stream: Stream, seal: Callable[[msgspec.Struct], bytes]) -> None:
        """Send all pieces as they come, though not more often than eyes could follow, and how it ended. Raises
        PeerUnreachable."""
        sent = 0
        while self.answered is None or sent < len(self.pieces):
            if sent == len(self.pieces):
                await self._changed.wait()
                continue
            sent += 1
            self._sent = max(self._sent, sent)
            await stream.send(seal(self.pieces[sent - 1]))
            if sent == len(self.pieces):
                with trio.move_on_after(PIECES_APART_S):
                    await self._ended.wait()
        await stream.send(seal(self.answered))

    async def _hear(self, event: TokensGenerated) -> None:
        self._begun.set()
        self._add(event)
        await trio.lowlevel.checkpoint()

    def _add(self, event: TokensGenerated) -> None:
        self._read = event.prompt_tokens + (self._read if event.vector else 0)
        # a server that tells no tokens sends each by itself, as a rule
        self._written += len(event.tokens) or bool(event.text)
        tokens = struct.pack(f"<{len(event.tokens)}I", *event.tokens)
        for start in range(0, max(1, len(event.text)), PIECE_MAX_CHARS):
            text = event.text[start : start + PIECE_MAX_CHARS]
            if len(self.pieces) == PIECES_MAX:
                self.stop()
                break
            piece = Piece(
                job=self.prompt.job, number=self.prompt.number, sequence=len(self.pieces), text=text,
                tokens=b"" if start else tokens, vector=event.vector, logprobs=() if start else event.logprobs,
            )  # fmt: skip
            if self._joins(piece):
                last = self.pieces[-1]
                self.pieces[-1] = replace(last, text=last.text + text, tokens=last.tokens + piece.tokens)
            else:
                self.pieces.append(piece)
        self._tell()

    def _joins(self, piece: Piece) -> bool:
        """Whether it can travel with the piece before, which is still here."""
        if self._sent == len(self.pieces) or piece.vector or piece.logprobs:
            return False
        return len(self.pieces[-1].text) + len(piece.text) <= PIECE_MAX_CHARS

    def _tell(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
