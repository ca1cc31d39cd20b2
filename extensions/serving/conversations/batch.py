"""Generates the responses of a batch on all of a model's sequences, and buffers them until the buyer has signed.

A response is sent only once it is complete. So one that a pause or Ctrl-C breaks off can be free of charge, and its
buyer does not pay for it a second time when it asks again. A batch that its buyer stops first finishes the running
responses, so that the worker is paid for all its work.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import msgspec
import trio
from msgspec import UNSET
from msgspec.structs import replace

from ....protocol.limits.conversation import BATCH_STOP_GRACE_S, KEEPALIVE_S
from ....protocol.messages.conversation import Answered, Outcome, Piece, Prompt
from ....protocol.ports.compute import Models
from ....protocol.ports.transport import Stream
from ....scheduler.wire.party import Party
from ....scheduler.wire.supervision import plain_nursery
from .response import PendingResponse
from .usage import FREE, UsageMeter


def stop_grace_s(party: Party) -> float:
    """Return how long a stopped batch may go on. A group's nodes hold no unpaid work against a member."""
    return 0.0 if party.policy.queues_jobs else BATCH_STOP_GRACE_S


class PendingBatch:
    """Takes the place of a `PendingResponse` for a prompt with a batch."""

    def __init__(self, usage: UsageMeter, prompt: Prompt) -> None:
        self.prompt = prompt
        self._usage = usage
        self._responses = [PendingResponse(usage, replace(prompt, task=task, batch=UNSET)) for task in prompt.tasks]
        self._abort_reason = ""
        self._grace = trio.CancelScope()

    @property
    def answered(self) -> Answered | None:
        """The end of the last response, with the total for the whole batch, once all responses have ended."""
        if any(response.answered is None for response in self._responses):
            return None
        return self._answered(len(self._responses) - 1)

    @property
    def has_unpaid_work(self) -> bool:
        """Whether a stop has broken off a response."""
        return self._grace.cancelled_caught

    def _answered(self, index: int) -> Answered:
        """Return the end of a response, with the running total that includes all responses before it."""
        answers = [response.answered for response in self._responses[: index + 1] if response.answered is not None]
        units = sum(answered.units - self._usage.units for answered in answers)
        return replace(answers[index], units=self._usage.units + units, index=index)

    async def write(self, models: Models) -> None:
        """Generate the responses. No more than one per sequence waits for the model, so other buyers get turns."""
        concurrency = next((offer.at_once for offer in models.offers() if offer.model == self._usage.order.model), 1)
        responses = iter(self._responses)
        with self._grace:
            async with plain_nursery() as nursery:
                for _ in range(concurrency):
                    nursery.start_soon(self._write_in_turn, responses, models)
        self.end("failed", reason=self._abort_reason)

    async def _write_in_turn(self, responses: Iterator[PendingResponse], models: Models) -> None:
        while not self._abort_reason and (response := next(responses, None)) is not None:
            await response.write(models)
            if response.answered is not None and response.answered.outcome == "failed":
                self.abort(response.answered.reason or "the worker has failed")

    def end(self, outcome: Outcome, *, reason: str) -> None:
        """End the responses that have not ended."""
        for response in self._responses:
            if response.answered is None:
                response.end(outcome, reason=reason)

    def stop(self, grace_s: float = 0.0) -> None:
        """Begin no further response, and abandon the running ones after `grace_s`."""
        self._abort_reason = self._abort_reason or "the buyer stopped the batch"
        self._grace.deadline = min(self._grace.deadline, trio.current_time() + grace_s)

    def abort(self, reason: str) -> None:
        """Abandon the unfinished responses, which are not billed."""
        self._abort_reason = self._abort_reason or reason
        for response in self._responses:
            response.abort(self._abort_reason)

    async def deliver(self, stream: Stream, seal: Callable[[msgspec.Struct], bytes]) -> None:
        """Send the responses in their order, and empty pieces meanwhile. Raises PeerUnreachable."""
        keepalive = Piece(job=self.prompt.job, number=self.prompt.number, sequence=0, text="", tokens=b"")
        for index, response in enumerate(self._responses):
            sent = 0
            while response.answered is None:
                with trio.move_on_after(KEEPALIVE_S):
                    await response.ended.wait()
                if response.answered is None:
                    await stream.send(seal(replace(keepalive, sequence=sent)))
                    sent += 1
            pieces = () if response.answered.outcome in FREE else response.pieces
            for sequence, piece in enumerate(pieces, sent):
                await stream.send(seal(replace(piece, sequence=sequence)))
            await stream.send(seal(self._answered(index)))
