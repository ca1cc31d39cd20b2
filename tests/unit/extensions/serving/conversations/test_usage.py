"""The buyer's checks of a response and its usage before it signs for payment."""

from __future__ import annotations

from hashlib import sha256

import pytest
from msgspec.structs import replace

from cyxnode.extensions.serving.conversations.usage import MeteredResponse, UsageMeter, overcharged
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.evidence.responses import ResponseOutput
from cyxnode.protocol.inference import CallDelta, ToolCall
from cyxnode.protocol.limits.compute import PREDICT_MAX
from cyxnode.protocol.limits.conversation import PIECE_MAX_CHARS, SILENT_TOKENS_MAX
from cyxnode.protocol.messages.conversation import Answered, Piece, Prompt
from cyxnode.protocol.order import ConversationOrder
from support.models.inference_models import ask
from support.serving.tool_tasks import QUESTION

METER = UsageMeter(ConversationOrder(model=bytes(32), secret=bytes(32)), 1_000_000)


@pytest.mark.parametrize(("written", "fine"), [(0, True), (1, True), (SILENT_TOKENS_MAX + 1, False)])
def test_an_empty_response_may_be_billed_for_a_few_tokens_only(written: int, fine: bool) -> None:
    """vLLM 0.16 can respond with no text, `finish_reason` "stop", and 1 in `completion_tokens`."""
    prompt = Prompt(job=bytes(32), number=1, task=ask("Hello"), reply=b"")
    report = Answered(
        job=bytes(32), number=1, outcome="end", prompt_tokens=5, generated_tokens=written,
        units=METER.total(5, written), digest=sha256().digest(), excess_ppm=0, reason="",
    )  # fmt: skip
    assert (overcharged(METER, prompt, MeteredResponse(prompt.task), report) == "") == fine


@pytest.mark.parametrize(("job", "text"), [(bytes(32), b"No"), (b"j" * 32, b"Yes")])
def test_a_usage_report_for_another_job_or_text_is_rejected(job: bytes, text: bytes) -> None:
    prompt = Prompt(job=bytes(32), number=1, task=ask("Hello"), reply=b"")
    response = MeteredResponse(prompt.task)
    response.take(Piece(job=bytes(32), number=1, sequence=0, text="Yes", tokens=bytes(4)))
    report = Answered(
        job=job, number=1, outcome="end", prompt_tokens=5, generated_tokens=1, units=METER.total(5, 1),
        digest=sha256(text).digest(), excess_ppm=0, reason="",
    )  # fmt: skip
    assert "different response" in overcharged(METER, prompt, response, report)


@pytest.mark.parametrize(
    ("text", "tokens"), [("a" * PIECE_MAX_CHARS, b""), ("", bytes(4 * PREDICT_MAX))], ids=["text", "tokens"]
)
def test_output_beyond_the_token_limit_is_rejected(text: str, tokens: bytes) -> None:
    answer = MeteredResponse(ask("Hello", num_predict=20))
    with pytest.raises(RemoteError, match="received more output"):
        for sequence in range(9):
            answer.take(Piece(job=bytes(32), number=1, sequence=sequence, text=text, tokens=tokens))


def test_a_replayed_response_with_other_chunk_boundaries_is_emitted_once() -> None:
    chunks = list[str]()
    answer = MeteredResponse(ask("Hello"), chunks.append)
    for pieces in ("ab", "cd"), ("a", "bcde", "f"):
        answer.reset()
        for sequence, text in enumerate(pieces):
            answer.take(Piece(job=bytes(32), number=1, sequence=sequence, text=text, tokens=b""))
    assert chunks == ["ab", "cd", "e", "f"]
    answer.reset()
    with pytest.raises(RemoteError, match="different response"):
        answer.take(Piece(job=bytes(32), number=1, sequence=0, text="abd", tokens=b""))


def test_a_truncated_token_is_rejected() -> None:
    with pytest.raises(RemoteError, match="received a truncated token"):
        MeteredResponse(ask("Hello")).take(Piece(job=bytes(32), number=1, sequence=0, text="a", tokens=bytes(5)))


def test_the_digest_covers_reasoning_and_calls_and_is_unchanged_for_text() -> None:
    outputs = [ResponseOutput("ab"), ResponseOutput("a", reasoning="b"), ResponseOutput("a", reasoning="c")]
    outputs += [ResponseOutput("ab", calls=(ToolCall(*call),)) for call in (("f", "{}"), ("g", "{}"), ("f", "{ }"))]
    assert len({output.digest for output in outputs}) == len(outputs)
    assert outputs[0].digest == sha256(b"ab").digest()


@pytest.mark.parametrize(
    ("fields", "deltas", "reason"),
    [
        ({"tools": ()}, [CallDelta(0, "tide")], "not requested"),
        ({"single_call": True}, [CallDelta(0, "tide"), CallDelta(1, "tide")], "not requested"),
        ({}, [CallDelta(0, "", "{}")], "out of order"),
        ({}, [CallDelta(1, "tide")], "out of order"),
        ({"num_predict": 1}, [CallDelta(0, "tide", " " * 300)], "more output"),
    ],
)
def test_invalid_calls_are_refused(fields: dict[str, object], deltas: list[CallDelta], reason: str) -> None:
    with pytest.raises(RemoteError, match=reason):
        MeteredResponse(replace(QUESTION, **fields)).add_output("", deltas)
