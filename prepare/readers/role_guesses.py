"""Finds the roles of a table's columns: by the names of a known layout, or else by a guess from names and cells."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from .cells import decode_cell
from .chat_forms import (
    CONTEXT_COLUMNS,
    MESSAGE_COLUMNS,
    NOT_BESIDE_TEXT,
    PAIR_COLUMNS,
    PREFERENCE_COLUMNS,
    PROMPT_COLUMNS,
    SYSTEM_COLUMNS,
    as_messages,
)
from .record import is_blank

# Each list begins with its strongest sign.
_PROMPT_WORDS = [
    "prompt",
    "question",
    "instruction",
    "query",
    "problem",
    "request",
    "user",
    "human",
    "input",
    "ticket",
    "text",
    "sentence",
    "premise",
    "dialogue",
    "article",
    "review",
    "message",
    "body",
    "content",
    "description",
    "q",
    "frage",
    "pregunta",
]
_CLASS_WORDS = ["label", "labels", "intent", "sentiment", "emotion", "category", "class"]
_ANSWER_WORDS = [
    *[
        "chosen",
        "completion",
        "answer",
        "response",
        "reply",
        "output",
        "solution",
        "assistant",
        "target",
        "translation",
        "summary",
    ],
    *["highlights", "sql", "antwort", "respuesta", "réponse"],
    *_CLASS_WORDS,
]
_CONTEXT_WORDS = ("context", "input", "passage", "hypothesis", "choices", "options", "sentence")
_STRUCTURED_OUTPUT_WORDS = {"completion", "answer", "response", "output", "target", "label", "labels", "json"}
_METADATA_WORDS = {"id", "idx", "index", "unnamed", "url", "date", "time", "timestamp", "incorrect", "wrong"}


def layout_roles(row: Mapping[str, Any]) -> dict[str, str]:
    """Return the roles that a known layout gives a row's columns, or nothing if their names fit none."""
    names = {str(name).strip().lower(): str(name) for name in row}
    filled = {str(name).strip().lower() for name, cell in row.items() if not is_blank(cell)}
    prompts = [name for name in PROMPT_COLUMNS if name in names][:1]
    if pair := next((pair for pair in PREFERENCE_COLUMNS if names.keys() & pair), None):
        roles = dict.fromkeys(prompts, "prompt") | {pair[0]: "answer", pair[1]: "rejected"}
    elif names.keys() & MESSAGE_COLUMNS:
        roles = dict.fromkeys(MESSAGE_COLUMNS, "messages")
    elif pair := next((pair for pair in PAIR_COLUMNS if names.keys() >= {*pair}), None):
        roles = dict.fromkeys((pair[0], *CONTEXT_COLUMNS), "prompt") | {pair[1]: "answer"}
    elif "text" in names and not filled & NOT_BESIDE_TEXT:
        return {names["text"]: "text"}
    else:
        return {}
    roles |= dict.fromkeys(SYSTEM_COLUMNS, "system")
    return {names[name]: role for name, role in roles.items() if name in names}


def class_column(row: Mapping[str, Any]) -> str | None:
    """Return the only column beside a plain text if it looks like its class, which may be meant as an answer."""
    if len(row) != 2 or "text" not in layout_roles(row).values():
        return None
    names = (str(name) for name, cell in row.items() if not is_blank(cell))
    return next((name for name in names if name.strip().lower() in _CLASS_WORDS), None)


def guess_roles(rows: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Guess roles from a table's first rows, or none if that would learn a nested structure as raw JSON."""
    return {} if nested_column(rows) else _likely_roles(rows)


def nested_column(rows: Sequence[Mapping[str, Any]]) -> str | None:
    """Return the likely prompt or answer if it holds lists or objects, unless its name says that these are meant."""
    roles = _likely_roles(rows)
    nested = [name for name in roles if _is_nested([row.get(name) for row in rows])]
    has_plain_prompt = any(role == "prompt" and name not in nested for name, role in roles.items())
    for name in nested:
        is_context = roles[name] == "prompt" and has_plain_prompt  # such as the choices of a question
        is_structured_output = roles[name] == "answer" and not _STRUCTURED_OUTPUT_WORDS.isdisjoint(_words(name))
        if roles[name] != "messages" and not (is_context or is_structured_output):
            return name
    return None


def _is_nested(cells: Sequence[Any]) -> bool:
    values = [decode_cell(cell) for cell in cells if not is_blank(cell)]
    return 2 * sum(isinstance(value, list | dict) for value in values) > len(values)


def _likely_roles(rows: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Where names do not help, the first long text is the prompt."""
    cells = dict[str, list[Any]]()
    for row in rows:
        for name, cell in row.items():
            if not is_blank(cell) and _METADATA_WORDS.isdisjoint(_words(str(name))):
                cells.setdefault(str(name), []).append(cell)
    for name, column in cells.items():
        if as_messages(decode_cell(column[0])):
            return {name: "messages"}
    lengths = {name: sum(len(str(cell)) for cell in column) / len(rows) for name, column in cells.items()}
    texts = sorted(cells, key=lambda name: all(re.fullmatch(r"[-+\d.,: ]*", str(cell)) for cell in cells[name]))
    if len(texts) < 2:
        return dict.fromkeys(texts, "text")
    system = _column_with_word(texts, ["system"]) if len(texts) > 2 else None
    answer = _column_with_word([name for name in texts if name != system], _ANSWER_WORDS)
    candidates = [name for name in texts if name not in (system, answer)]
    longest = max(lengths[name] for name in candidates)
    prompt = _column_with_word(candidates, _PROMPT_WORDS) or next(
        name for name in candidates if lengths[name] > min(20, longest / 3)
    )
    candidates.remove(prompt)
    answer = answer or max(candidates, key=lengths.__getitem__)
    contexts = [name for name in candidates if _column_with_word([name], _CONTEXT_WORDS)]
    roles = {**dict.fromkeys([prompt, *contexts], "prompt"), answer: "answer", **({system: "system"} if system else {})}
    return {name: roles[name] for name in cells if name in roles}


def _column_with_word(names: Sequence[str], words: Iterable[str]) -> str | None:
    """Return the first column whose name has the earliest of `words`."""
    return next((name for word in words for name in names if {word, f"{word}s"} & _words(name)), None)


def _words(name: str) -> set[str]:
    return set(re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower()))
