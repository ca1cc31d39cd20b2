"""What a node tells its worker in the middle of a command, and what it does not let a worker say."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from cyxnode.executor.sandbox.inference import ProcessInferenceSession
from cyxnode.executor.sandbox.sessions import ProcessWork
from cyxnode.executor.sandbox.wire import REPORTS, Alive, GenerationDone, StopTraining, decode_frame, encode_frame
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.inference import Generated, TokensGenerated
from cyxnode.protocol.ports.compute import BatchDone, WorkDone
from support.models.inference_models import Heard, ask

DONE = WorkDone(1, b"", b"", b"", fault=False, ended="stopped")


class Silent:
    """A conversation with a worker that looks at held-out examples: it says that it is alive, and no more."""

    def __init__(self) -> None:
        self.told: list[object] = []

    async def tell(self, message: object) -> None:
        self.told.append(message)

    async def ask(self, command: object, answer: type, events: tuple[type, ...], emit: Any) -> WorkDone:
        assert Alive in events
        await emit(Alive())
        return DONE


async def test_a_worker_with_nothing_to_report_hears_that_it_should_stop() -> None:
    async def emit(event: BatchDone) -> None:
        raise AssertionError(f"{event} is no event")

    talk = Silent()
    work = ProcessWork(talk)  # type: ignore[arg-type]
    work.stop()
    assert await work.work(emit) == DONE
    assert talk.told == [StopTraining()]


FIRST = TokensGenerated(0, 0, (1, 2), "Hi", False, 3)
LAST = TokensGenerated(0, 2, (3,), "!", True, 3, "end")
ANSWER = Generated(0, "Hi!", (1, 2, 3), 3, 3, "end", 1, b"")


class Said:
    """A conversation with a worker that says this."""

    def __init__(self, *pieces: TokensGenerated, answers: tuple[Generated, ...] = (ANSWER,)) -> None:
        self._said = (*pieces, GenerationDone(answers))

    async def ask(self, command: object, answer: type, events: tuple[type, ...], emit: Any) -> Any:
        for said in self._said:
            report = decode_frame(encode_frame(said)[4:], REPORTS)
            if isinstance(report, answer):
                return report
            await emit(report)


@pytest.mark.parametrize(
    "said",
    [
        Said(FIRST, FIRST, FIRST),
        Said(*[replace(FIRST, tokens=())] * 5),
        Said(replace(FIRST, text="x" * 4_000)),
        Said(replace(LAST, stop_reason=None)),
        Said(replace(LAST, tokens=(-1,))),
        Said(replace(LAST, prompt_tokens=2**40)),
        Said(FIRST, LAST, answers=()),
        Said(FIRST, LAST, answers=(replace(ANSWER, generated_tokens=10**9),)),
    ],
)
async def test_a_worker_says_no_more_than_a_model_could(said: Said) -> None:
    """Who breaks out of an engine may say anything, and the node lives on what it is told."""
    with pytest.raises(ExecutionFailed):
        await ProcessInferenceSession(said, ask(num_predict=4)).generate(Heard())  # type: ignore[arg-type]


async def test_what_a_model_says_comes_through() -> None:
    heard = Heard()
    session = ProcessInferenceSession(Said(FIRST, LAST), ask(num_predict=4))  # type: ignore[arg-type]
    assert await session.generate(heard) == (ANSWER,)
    assert heard.events == [FIRST, LAST]
