"""Reasoning and tool calls stay apart from the answer, however they arrive and whichever worker writes them."""

from __future__ import annotations

import pytest

from cyxnode.extensions.serving.router.response_stream import ResponseStream
from cyxnode.protocol.inference import CallDelta, InferTask, Tool

TASK = InferTask(prompts=("Rain?",), tools=(Tool("weather"),))


def started(task: InferTask = TASK) -> ResponseStream:
    stream = ResponseStream(lambda _: None)
    stream.start_attempt(task)
    return stream


@pytest.mark.parametrize(
    ("text", "reasoning", "answer"),
    [
        ('<think>\nSTOP, a </ b.\n</think>\n\n{"a": 1}', "STOP, a </ b.", '{"a": 1}'),
        ("\n<think>\n\n</think>\n\nHi", "", "Hi"),
        ("<think>cut off </th", "cut off </th", ""),
        (" Write <think>a</think>", "", " Write <think>a</think>"),
        (" <thi", "", " <thi"),
    ],
)
def test_reasoning_in_tags_is_separated_for_every_chunk_size(text: str, reasoning: str, answer: str) -> None:
    for size in range(1, len(text) + 1):
        stream = started()
        for start in range(0, len(text), size):
            stream.take(text[start : start + size])
        stream.finish()
        assert (stream.reasoning, stream.emitted_text) == (reasoning, answer)


def test_a_text_completion_keeps_its_tags() -> None:
    stream = started(InferTask(prompts=("a",), plain=True))
    stream.take("<think>a</think>b")
    assert stream.emitted_text == "<think>a</think>b"


def test_reasoning_after_a_prefill_is_separated() -> None:
    stream = started(InferTask(prompts=("a",), begun="{"))
    stream.take("<think>a</think>}")
    assert (stream.reasoning, stream.emitted_text) == ("a", "}")


def test_logprobs_are_those_of_the_answer() -> None:
    stream = started()
    for position, token in enumerate(["<think>", "Yes", "</think>", "\n\n", "Yes", "."]):
        stream.logprobs.append(((token.encode(), -position),))
        stream.take(token)
    assert stream.logprobs == [((b"Yes", -4),), ((b".", -5),)]


@pytest.mark.parametrize(("second", "reasoning"), [("It may rain.", "It may rain."), ("No.", "It may\n\nNo.")])
def test_a_further_worker_repeats_neither_reasoning_nor_calls(second: str, reasoning: str) -> None:
    stream = started()
    stream.take_reasoning("It may")
    assert stream.start_attempt(TASK) == TASK
    for character in second:
        stream.take_reasoning(character)
    stream.take("Wait.")
    stream.take_call(CallDelta(0, "weather", '{"ci'))
    task = stream.start_attempt(TASK)
    assert (task.begun, task.thinking) == ("Wait.", False)
    stream.take_call(CallDelta(0, "weather", '{"city": "Oslo"}'))
    stream.finish()
    assert (stream.reasoning, [call.arguments for call in stream.calls]) == (reasoning, [{"city": "Oslo"}])


@pytest.mark.parametrize(("name", "arguments"), [("weather", '{"ci'), ("weather", ""), ("weather", "[]"), ("rm", "{}")])
def test_a_call_that_cannot_be_run_becomes_text(name: str, arguments: str) -> None:
    stream = started()
    stream.take_call(CallDelta(0, name, arguments))
    stream.finish(truncated=True)
    assert not stream.calls and name in stream.emitted_text and arguments in stream.emitted_text
