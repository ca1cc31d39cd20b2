"""The fuzz targets for prompts, response chunks and tool calls written as text. See targets.py."""

from __future__ import annotations

from contextlib import suppress

from cyxnode.extensions.serving.conversations.prompt_parts import PromptAssembler
from cyxnode.extensions.serving.conversations.usage import MeteredResponse
from cyxnode.protocol.chat_messages import chat_fields
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError, RemoteError
from cyxnode.protocol.inference import CallDelta, merge_calls
from cyxnode.protocol.language_model import check_task
from cyxnode.protocol.limits.conversation import PART_BYTES
from cyxnode.protocol.limits.shared import FRAME_MAX_BYTES
from cyxnode.protocol.messages.conversation import Piece, Prompt, PromptPart
from cyxnode.protocol.tool_text import ToolTextParser, task_with_text_tools
from support.network.sample_messages import JOB
from support.serving.tool_tasks import AFTER_CALL, CALL_TEXT, QUESTION, image_task

PROMPTS = tuple(codec.encode(Prompt(JOB, 1, task, b"")) for task in (QUESTION, AFTER_CALL, image_task()))
PIECES = (
    codec.encode(Piece(JOB, 1, 0, "a", b"", reasoning="b", calls=(CallDelta(0, "tide", "{"), CallDelta(0, "", "}")))),
)
TOOL_TEXTS = (f"Wait.\n{CALL_TEXT}\n{CALL_TEXT}".encode(),)


def prompt_parts(data: bytes) -> None:
    """A prompt is refused, or it can be written for a server, both with native tools and with tools as text."""
    assembler = PromptAssembler()
    with suppress(RemoteError, LocalError):
        for start in range(0, len(data), PART_BYTES):
            if prompt := assembler.add(PromptPart(JOB, 1, len(data), start, data[start : start + PART_BYTES])):
                assert codec.encode(prompt) == data
                check_task(prompt.task)
                assert chat_fields(prompt.task, 0)["messages"]
                assert not task_with_text_tools(prompt.task, len).uses_tools
    assert assembler.size == 0


def response_piece(data: bytes) -> None:
    """A chunk is refused, or its replay changes nothing and reaches no callback."""
    deltas = list[CallDelta]()
    response = MeteredResponse(QUESTION, on_call=deltas.append)
    try:
        response.take(piece := codec.decode(data, Piece, max_bytes=FRAME_MAX_BYTES))
    except RemoteError:
        return
    digest = response.output.digest
    response.reset()
    response.take(piece)
    assert response.output.digest == digest
    assert response.calls == merge_calls(deltas) == merge_calls(piece.calls or ())


def tool_text(data: bytes) -> None:
    """A text is parsed alike whole and in single characters, and stays unchanged unless it has a call."""
    text = data.decode(errors="replace")
    visible_text, calls = ToolTextParser(QUESTION).feed(text, last=True)
    parser = ToolTextParser(QUESTION)
    results = [*map(parser.feed, text), parser.feed("", last=True)]
    assert "".join(part for part, _ in results) == visible_text
    assert tuple(delta for _, deltas in results for delta in deltas) == calls
    assert calls or visible_text == text
