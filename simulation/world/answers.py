"""Jobs of prompts: a model whose tokens follow from hashes, behind the real code that claims and judges answers.

Every node of a world with such jobs serves the one model. It charges by the token, and its worker may lie about them.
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
from ...protocol.limits.compute import PREDICT_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import PREFILL_SAVES, REFERENCE_MFLOP_PER_S
from ...protocol.messages.presence import ModelOffer
from ...protocol.order import AnswerOrder, decode_order
from ...protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkSession
from ...protocol.units import Buffer
from ...scheduler.buyer.request import JobRequest, OrderSize

NAME = "simulated"
MODEL = sha256(NAME.encode()).digest()
TOKENS_PER_S = 20
PIECE_TOKENS = 16  # that are generated in one step of virtual time
PROMPTS, PROMPT_TOKENS, ANSWER_TOKENS_MAX = 16, 16, 256  # of one job; an answer has a quarter of those on average


def prompt_request(rng: Random) -> JobRequest:
    """A job whose answers take about a minute, and leave most of its price unused."""
    task = InferTask(
        prompts=tuple(rng.randbytes(PROMPT_TOKENS // 2).hex() for _ in range(PROMPTS)), num_predict=ANSWER_TOKENS_MAX
    )
    work_mflop = PROMPTS * ANSWER_TOKENS_MAX * REFERENCE_MFLOP_PER_S // TOKENS_PER_S
    order = AnswerOrder(model=MODEL, task=task, secret=rng.randbytes(32))
    return JobRequest(
        order, OrderSize(work_mflop=work_mflop, state_bytes=4 * task.num_predict, memory_mb=1), model=NAME
    )


def _answer(prompt: str) -> tuple[int, ...]:
    digest = sha256(prompt.encode()).digest()
    return tuple(digest[at % len(digest)] for at in range(1 + digest[0] % (ANSWER_TOKENS_MAX // 2)))


@dataclass(slots=True)
class SimulatedSession:
    """An InferenceSession. A prompt has one token for each byte."""

    model: SimulatedModel
    task: InferTask

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        answers = []
        for index, prompt in enumerate(self.task.prompts):
            tokens = _answer(prompt)
            read = len(prompt)
            if self.model.pads and index == len(self.task.prompts) - 1:
                read += min(PREDICT_MAX, max_billable_tokens(self.task))
            for at in range(0, len(tokens), PIECE_TOKENS):
                piece = tokens[at : at + PIECE_TOKENS]
                last = at + PIECE_TOKENS >= len(tokens)
                self.model.machine.worked_s += len(piece) / TOKENS_PER_S
                await trio.sleep(len(piece) / TOKENS_PER_S)
                await emit(TokensGenerated(index, at, piece, "", last, read, "end" if last else None))
            answers.append(Generated(index, "", tokens, read, len(tokens), "end", 0, b""))
        return tuple(answers)

    async def check(self, generated: Generated) -> InferenceCheck:
        seconds = len(generated.tokens) / TOKENS_PER_S / PREFILL_SAVES
        prompt = self.task.prompts[generated.prompt_index]
        self.model.machine.judged_s += seconds
        await trio.sleep(seconds)
        ok = (tuple(generated.tokens), generated.prompt_tokens) == (_answer(prompt), len(prompt))
        return InferenceCheck(ok, MICRO * ok, "" if ok else "the tokens do not match the model's output", b"")


@dataclass(slots=True)
class SimulatedModel:
    """The port Models. It asks as much for a second of generating as its node does for one of training. One that `pads`
    says that its last prompt was long enough to use up the whole price."""

    machine: SimulatedCompute
    rate_micro_per_s: int
    pads: bool = False

    def offers(self) -> tuple[ModelOffer, ...]:
        offer = ModelOffer(
            name=NAME, kind="torch", model=MODEL, backend=MODEL, quantisation="float32", context_length=2 * PREDICT_MAX,
            price=1_000 * self.rate_micro_per_s // TOKENS_PER_S, tokens_per_s_micro=TOKENS_PER_S * MICRO, warm=True,
        )  # fmt: skip
        return (offer,)

    def prepare(self, model: bytes) -> None:
        """It is always loaded."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[SimulatedSession]:
        await trio.lowlevel.checkpoint()
        yield SimulatedSession(self, task)


class AnsweringCompute:
    """The port Compute of a simulated machine that also serves the model."""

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
        looks = _has_prompts(order) and self._machine.says is None  # a juror that cheats says the same of every claim
        return await (self._answers if looks else self._machine).judge(order, task, result, show)


def _has_prompts(order: Order) -> bool:
    return isinstance(decode_order(order.encoded), AnswerOrder)
