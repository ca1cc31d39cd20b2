"""A simulated language model that runs behind the real code for claiming and verifying completions.

Its tokens are derived from a hash of the prompt. In a run with inference jobs every node serves this model and bills by
the token, which lets a cheater misreport the count.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from hashlib import sha256
from random import Random
from typing import Any

import trio

from ...executor.answers.compute import AnswerCompute
from ...executor.inprocess.simulated import SimulatedCompute
from ...protocol.inference import Generated, InferenceCheck, InferTask, TokensGenerated, max_billable_tokens
from ...protocol.limits.compute import CONTEXT_MAX, PREDICT_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import PREFILL_SPEEDUP, REFERENCE_MFLOP_PER_S
from ...protocol.messages.presence import ModelOffer
from ...protocol.order import AnswerOrder, decode_order
from ...protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkSession
from ...protocol.units import Buffer
from ...scheduler.buyer.request import JobRequest, OrderSize

NAME = "simulated"
ENGINE = "simulated/1"
MODEL = sha256(NAME.encode()).digest()
TOKENS_PER_S = 20
PIECE_TOKENS = 16  # Tokens generated per step of virtual time.
PROMPTS = 16  # Prompts per job.
PROMPT_TOKENS = 16
ANSWER_TOKENS_MAX = 256  # The average completion is a quarter as long.


def prompt_request(rng: Random) -> JobRequest:
    """Return an inference job that takes about a minute and uses only a small part of its maximum price."""
    task = InferTask(
        prompts=tuple(rng.randbytes(PROMPT_TOKENS // 2).hex() for _ in range(PROMPTS)), num_predict=ANSWER_TOKENS_MAX
    )
    work_mflop = PROMPTS * ANSWER_TOKENS_MAX * REFERENCE_MFLOP_PER_S // TOKENS_PER_S
    order = AnswerOrder(model=MODEL, task=task, engine=ENGINE, secret=rng.randbytes(32))
    return JobRequest(
        order, OrderSize(work_mflop=work_mflop, state_bytes=4 * task.num_predict, memory_mb=1), model=NAME
    )


def _completion_tokens(prompt: str) -> tuple[int, ...]:
    digest = sha256(prompt.encode()).digest()
    return tuple(digest[offset % len(digest)] for offset in range(1 + digest[0] % (ANSWER_TOKENS_MAX // 2)))


@dataclass(slots=True)
class SimulatedSession:
    """A simulated InferenceSession, in which each byte of a prompt is one token."""

    model: SimulatedModel
    task: InferTask

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        answers = []
        for index, prompt in enumerate(self.task.prompts):
            tokens = _completion_tokens(prompt)
            prompt_tokens = len(prompt)
            if self.model.pads and index == len(self.task.prompts) - 1:
                prompt_tokens += min(PREDICT_MAX, max_billable_tokens(self.task))
            for offset in range(0, len(tokens), PIECE_TOKENS):
                piece = tokens[offset : offset + PIECE_TOKENS]
                is_last = offset + PIECE_TOKENS >= len(tokens)
                self.model.machine.worked_s += len(piece) / TOKENS_PER_S
                await trio.sleep(len(piece) / TOKENS_PER_S)
                await emit(
                    TokensGenerated(index, offset, piece, "", is_last, prompt_tokens, "end" if is_last else None)
                )
            answers.append(Generated(index, "", tokens, prompt_tokens, len(tokens), "end", 0, b""))
        return tuple(answers)

    async def check(self, generated: Generated) -> InferenceCheck:
        seconds = len(generated.tokens) / TOKENS_PER_S / PREFILL_SPEEDUP
        prompt = self.task.prompts[generated.prompt_index]
        self.model.machine.judged_s += seconds
        await trio.sleep(seconds)
        ok = (tuple(generated.tokens), generated.prompt_tokens) == (_completion_tokens(prompt), len(prompt))
        return InferenceCheck(ok, MICRO * ok, "" if ok else "the tokens do not match the model's output", b"")


@dataclass(slots=True)
class SimulatedModel:
    """A simulated Models port that charges the node's training rate for each second of generation.

    If `pads` is set, it overstates the length of the last prompt by enough to use up the job's whole price.
    """

    machine: SimulatedCompute
    rate_micro_per_s: int
    pads: bool = False

    def offers(self) -> tuple[ModelOffer, ...]:
        offer = ModelOffer(
            name=NAME,
            kind="torch",
            model=MODEL,
            backend=MODEL,
            quantisation="float32",
            context_length=CONTEXT_MAX,
            price=1_000 * self.rate_micro_per_s // TOKENS_PER_S,
            tokens_per_s_micro=TOKENS_PER_S * MICRO,
            warm=True,
            engine=ENGINE,
        )
        return (offer,)

    def prepare(self, model: bytes) -> None:
        """Do nothing, because the simulated model is always loaded."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[SimulatedSession]:
        await trio.lowlevel.checkpoint()
        yield SimulatedSession(self, task)


class AnsweringCompute:
    """A Compute port that adds the simulated language model to a simulated training machine."""

    def __init__(self, model: SimulatedModel) -> None:
        self._machine = model.machine
        self._model = model
        self._answers = AnswerCompute(model)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._machine, name)

    @property
    def pools(self) -> tuple[bytes, ...]:
        return (*self._machine.pools, *self._answers.pools)

    def offers(self) -> tuple[ModelOffer, ...]:
        return self._model.offers()

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        return self._answers.work(order) if _has_prompts(order) else self._machine.work(order)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        # A cheating juror gives the same verdict on every claim, whatever its kind.
        verifies_tokens = _has_prompts(order) and self._machine.says is None
        return await (self._answers if verifies_tokens else self._machine).judge(order, task, result, show)


def _has_prompts(order: Order) -> bool:
    return isinstance(decode_order(order.encoded), AnswerOrder)
