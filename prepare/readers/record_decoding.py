"""Restores a record from the form in which its container stored it, so that all containers give the same record.

A list of messages may be stored as text, and a text may happen to be a list of messages in JSON. The other side of the
dialogue usually shows which is meant. Where it does not, the choice is noted.

Tables change some values, which is undone where possible:

- A `ClassLabel` becomes its name. JSON and CSV keep only the number, which is reported if it is the answer.
- Nulls for the arguments of other tools are removed. This is reported unless the tool's schema shows that they belong
  to another tool.
- An argument `2.0` becomes `2` if the schema says `integer`, and otherwise stays, with a report.
- Arguments that have taken the order of the whole column keep it, with a report.
- An answer that is JSON text of a dialogue stays text, with a report, unless the prompt is stored as messages in the
  same way. In CSV, a list that begins with the assistant is read as messages.
"""

from __future__ import annotations

import json
import re
from dataclasses import replace
from typing import Any

from .chat_forms import ANSWER_COLUMNS, EXTRA_COLUMNS, MESSAGE_COLUMNS, PROMPT_COLUMNS, as_messages, begins_with_answer
from .nested_cells import decode_cell, looks_encoded
from .record import ChatRecord, plain_value
from .table_artifacts import without_table_artifacts

_NESTED_COLUMNS = (*MESSAGE_COLUMNS, *EXTRA_COLUMNS)
_INDEX_COLUMN = re.compile(r"__index_level_\d+__|Unnamed: 0")
_WHOLE_FLOAT_CELL = re.compile(r"-?\d+\.0")
_CLASS_INDEX = re.compile(r"\d\d?")
_AS_MESSAGES = "the text in the column {!r} is read as a list of messages; to learn it as text, put it into a message"
_AS_TEXT = "the column {!r} looks like a list of messages, and is read as text; to learn its turns, store it as a list"
_QUOTED = "the content of each message is decoded as JSON, which is how to_csv writes the Json feature"
_WHOLE_FLOAT = "a cell such as 2.0 is read as that text, although pandas also writes integers so if a cell is empty"
_CLASS_NUMBER = "each answer is a small number; if it stands for a ClassLabel, the source has lost the class names"
_QUOTED_CELL = "a cell is learnt with the quotes around its text, which to_csv adds to the Json feature"
SUSPICIOUS_IF_IN_ALL = (_CLASS_NUMBER, _QUOTED_CELL)
"""Notes that are shown only if they apply to every record."""


def decoded_record(record: ChatRecord) -> ChatRecord:
    """Return a record with its nested columns parsed, and without what a table has added to it."""
    value = plain_value(record.value)
    notes = list(record.notes)
    if isinstance(value, dict):
        value = {
            name: _as_rows(cell)
            for name, cell in value.items()
            if not (_INDEX_COLUMN.fullmatch(str(name)) and str(cell).isdecimal())
        }
        notes += _decode_columns(value, is_csv=record.storage == "csv")
    value, repair_notes = without_table_artifacts(value, record.storage)
    return replace(record, value=value, notes=(*notes, *repair_notes))


def _as_rows(cell: Any) -> Any:
    """Turn `{"role": […], "content": […]}`, which a `Sequence` feature makes of messages, back into messages."""
    roles = cell.get("role", cell.get("from")) if isinstance(cell, dict) else None
    if not isinstance(roles, list) or not all(
        isinstance(item, list) and len(item) == len(roles) for item in cell.values()
    ):
        return cell
    return [dict(zip(cell, row, strict=True)) for row in zip(*cell.values(), strict=True)]


def _decode_nested(cell: Any) -> Any:
    cell = _as_rows(decode_cell(cell))
    return [decode_cell(item) for item in cell] if isinstance(cell, list) else cell


def _decode_columns(columns: dict[Any, Any], *, is_csv: bool) -> list[str]:
    """Parse the columns that hold lists as text, in place, and return notes on the ambiguous ones."""
    names = {str(name).strip().lower(): name for name, cell in columns.items() if cell not in (None, "")}
    prompts = [names[name] for name in (*PROMPT_COLUMNS, *MESSAGE_COLUMNS) if name in names]
    answers = [names[name] for name in ANSWER_COLUMNS if name in names]
    notes = _decode_dialogue(columns, prompts[0] if prompts else None, answers, is_csv=is_csv) if answers else []
    for name in names.keys() & _NESTED_COLUMNS:
        columns[names[name]] = _decode_nested(columns[names[name]])
    for cell in (columns[name] for name in (*prompts, *answers) if is_csv):
        if isinstance(cell, str) and _WHOLE_FLOAT_CELL.fullmatch(cell):
            notes.append(_WHOLE_FLOAT)
        elif isinstance(cell, list) and _decode_contents(cell):
            notes.append(_QUOTED)
        elif isinstance(cell, str) and cell[0] == cell[-1] == '"':
            notes.append(_QUOTED_CELL)
    for cell in (columns[name] for name in answers if names.keys().isdisjoint(MESSAGE_COLUMNS)):
        if (is_csv or type(cell) is int) and _CLASS_INDEX.fullmatch(str(cell)):
            notes.append(_CLASS_NUMBER)
    return notes


def _decode_dialogue(columns: dict[Any, Any], prompt: Any, answers: list[Any], *, is_csv: bool) -> list[str]:
    """Decide for the prompt and each answer whether a text that looks like messages stands for them."""
    encoded = {
        name: messages
        for name in (prompt, *answers)
        if looks_encoded(columns.get(name)) and (messages := as_messages(_decode_nested(columns[name])))
    }
    if not encoded:
        return []
    question = columns.get(prompt)
    request = decode_cell(question)
    has_encoded_prompt = prompt in encoded or (isinstance(request, dict) and "messages" in request)  # OpenAI's pairs
    is_pair = len(answers) > 1
    # In Alpaca's layout, even both sides may be dialogues as text, as in a task to translate one.
    takes_messages = is_pair or str(prompt).strip().lower() in ("prompt", *MESSAGE_COLUMNS)
    notes = []
    for name, messages in encoded.items():
        if name == prompt:
            has_encoded_answers = all(answer in encoded for answer in answers)
            is_certain = (takes_messages and has_encoded_answers) or name.strip().lower() in MESSAGE_COLUMNS
            is_likely = is_csv or takes_messages
        else:
            repeats_question = is_pair and any(question in message.values() for message in messages)
            continues_prompt = takes_messages and has_encoded_prompt and (is_pair or begins_with_answer(messages))
            is_certain = prompt is None or continues_prompt or repeats_question
            is_likely = is_csv and begins_with_answer(messages)
        if is_certain or is_likely:
            columns[name] = messages
        if not is_certain:
            notes.append((_AS_MESSAGES if is_likely else _AS_TEXT).format(name))
    return notes


def _decode_contents(messages: list[Any]) -> bool:
    """Decode the messages' contents in place if all are JSON and one is a quoted text, and return whether so."""
    messages = [item for item in messages if isinstance(item, dict) and isinstance(item.get("content"), str)]
    if len(messages) < 2 or not any(message["content"].startswith('"') for message in messages):
        return False
    try:
        contents = [json.loads(message["content"]) for message in messages]
    except ValueError:
        return False
    for message, content in zip(messages, contents, strict=True):
        message["content"] = content
    return True
