"""Tools as text: what the model reads, and how its response is parsed."""

import json

import jsonschema
import pytest
from msgspec.structs import replace

from cyxnode.protocol.chat_messages import chat_fields
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.inference import Image, Turn, merge_calls
from cyxnode.protocol.tool_text import ToolTextParser, task_with_text_tools
from support.serving.tool_tasks import CALL, CALL_TEXT, QUESTION

UNKNOWN_CALL = "Wait. " + CALL_TEXT.replace("tide", "moon") + " Done."


@pytest.mark.parametrize(
    ("fields", "generated", "text", "call_count"),
    [
        ({}, "1 <to 2 <tool", "1 <to 2 <tool", 0),
        ({}, f"Wait.\n{CALL_TEXT}\n{CALL_TEXT}\n", "Wait.", 2),
        ({}, f"{CALL_TEXT} Noon. {CALL_TEXT}", "", 1),
        ({}, CALL_TEXT.removesuffix("</tool_call>"), "", 1),
        ({}, CALL_TEXT[:30], CALL_TEXT[:30], 0),
        ({}, UNKNOWN_CALL, UNKNOWN_CALL, 0),
        ({"single_call": True}, CALL_TEXT * 2, "", 1),
        ({"tool_choice": "required"}, CALL_TEXT.splitlines()[1], "", 1),
        ({"form": "{}"}, '{"hour": 12}', '{"hour": 12}', 0),
    ],
)
def test_a_response_is_parsed_alike_in_chunks_of_any_size(fields, generated, text, call_count):
    for size in range(1, len(generated) + 1):
        parser = ToolTextParser(replace(QUESTION, **fields))
        results = [parser.feed(generated[start : start + size]) for start in range(0, len(generated), size)]
        results.append(parser.feed("", last=True))
        assert "".join(part for part, _ in results) == text
        assert merge_calls(delta for _, deltas in results for delta in deltas) == (CALL,) * call_count


def test_a_required_call_has_its_tools_schema_if_that_is_supported():
    def refuse(schema):
        raise LocalError("is not supported")

    task = replace(QUESTION, tool_choice="required")
    strict, loose = (
        jsonschema.Draft202012Validator(json.loads(task_with_text_tools(task, check).form)) for check in (len, refuse)
    )
    calls = [{"name": name, "arguments": {"port": port}} for name, port in (("tide", "Brest"), ("tide", 1), ("x", 1))]
    assert list(map(strict.is_valid, calls)) == [True, False, False]
    assert list(map(loose.is_valid, calls)) == [True, True, False]


def test_results_form_one_turn_and_keep_their_images_in_place():
    turns = [Turn("system", "Be brief."), Turn("tool", "1"), Turn("tool", "ab", images=(Image("image/png", b"x", 1),))]
    system, results = chat_fields(task_with_text_tools(QUESTION.with_dialogue(turns), None), 0)["messages"]
    assert system["content"].startswith("Be brief.\n\n") and '"name":"tide"' in system["content"]
    assert results["content"] == [
        {"type": "text", "text": "<tool_response>\n1\n</tool_response>\n<tool_response>\na"},
        {"type": "image_url", "image_url": {"url": "data:image/png;base64,eA=="}},
        {"type": "text", "text": "b\n</tool_response>"},
    ]
