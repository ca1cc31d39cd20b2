"""Finds what a table's columns are to a language model: by the names of a documented format, or else by their cells.

The prompt is the first column of texts. The answer is the longest column of texts after it, or else a column of
categories, or else one of numbers. Ids and dates are neither. Names such as `question` and `label` only choose among
the columns of one kind.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import numpy as np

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
from .identifiers import counts_rows, has_id_name, name_words
from .nested_cells import decode_cell
from .record import is_blank

CellKind = Literal["texts", "categories", "numbers", "ids"]
# Each list begins with its strongest sign.
_PROMPT_WORDS = ("prompt", "question", "instruction", "query", "input", "text", "message", "body")
_CONTEXT_WORDS = ("context", "input", "passage", "hypothesis", "choices", "sentence")
_OUTPUT_WORDS = ("completion", "answer", "response", "output", "json")  # These may hold JSON on purpose.
_CLASS_WORDS = ("label", "labels", "category", "class", "sentiment", "intent")
_ANSWER_WORDS = (*_OUTPUT_WORDS, "reply", "summary", "target", *_CLASS_WORDS)
_WORD = re.compile(r"[\u0e00-\u0eff]{1,4}|[\u3040-\u9fff]{1,2}|[^\s\u0e00-\u0eff\u3040-\u9fff]+")  # also without spaces
_VALUE = re.compile(r"[^\d\s]{0,4}\s?[-+]?\d[\d\s.,:/'T-]*[^\d\s]{0,4}")  # such as $9.50, 4 %, 12 kg or a date
_KEY = re.compile(r"[!-~]*[\d@/][!-~]*|\d+[-/.]\d+[-/.]\d+ [\d:.]+.{0,6}")  # such as T-1042, an address or a date
_LIST_START = re.compile(r"""\s*(\{|\[\s*([\[\]{"']|$))""")
_CATEGORY_WORDS_MAX = 3  # on average
_NUMBERS_MIN_SHARE = 0.8  # The other cells may be markers for gaps.
_LONG_TEXT_CHARS = 20


def layout_roles(row: Mapping[str, Any]) -> dict[str, str]:
    """Return the roles that a known layout gives a row's columns, or nothing if their names fit none."""
    names = {str(name).strip().lower(): str(name) for name in row}
    filled = {str(name).strip().lower() for name, cell in row.items() if not is_blank(cell)}
    prompts = [name for name in PROMPT_COLUMNS if name in names][:1]
    if pair := next((pair for pair in PREFERENCE_COLUMNS if names.keys() & pair), None):
        roles = dict.fromkeys(prompts, "prompt") | {pair[0]: "answer", pair[1]: "rejected"}
    elif any(_may_be_conversation(row[names[name]]) for name in names.keys() & MESSAGE_COLUMNS):
        roles = dict.fromkeys(MESSAGE_COLUMNS, "messages")
    elif pair := next((pair for pair in PAIR_COLUMNS if names.keys() >= {*pair}), None):
        roles = dict.fromkeys((pair[0], *CONTEXT_COLUMNS), "prompt") | {pair[1]: "answer"}
    elif "text" in names and not filled & NOT_BESIDE_TEXT:
        return {names["text"]: "text"}
    else:
        return {}
    roles |= dict.fromkeys(SYSTEM_COLUMNS, "system")
    return {names[name]: role for name, role in roles.items() if name in names}


def _may_be_conversation(cell: Any) -> bool:
    """Return whether a cell is nested data, even if it is damaged, and not a plain text or a count of messages."""
    return bool(_LIST_START.match(cell)) if isinstance(cell, str) else hasattr(cell, "__len__")


def class_column(row: Mapping[str, Any]) -> str | None:
    """Return the only column beside a plain text if it looks like its class, which may be meant as an answer."""
    if len(row) != 2 or "text" not in layout_roles(row).values():
        return None
    return _column_named([str(name) for name, cell in row.items() if not is_blank(cell)], _CLASS_WORDS)


def filled_cells(rows: Sequence[Mapping[str, Any]]) -> dict[str, list[Any]]:
    """Return the cells of each column that has any, without the blank ones."""
    columns: dict[str, list[Any]] = {str(name): [] for row in rows for name in row}
    for row in rows:
        for name, cell in row.items():
            if not is_blank(cell):
                columns[str(name)].append(cell)
    return {name: cells for name, cells in columns.items() if cells}


def word_count(cells: Sequence[Any]) -> int:
    return sum(len(_WORD.findall(str(cell))) for cell in cells)


def are_values(cells: Sequence[Any]) -> bool:
    """Return whether nearly all cells are numbers, amounts or dates."""
    return sum(bool(_VALUE.fullmatch(str(cell).strip())) for cell in cells) >= _NUMBERS_MIN_SHARE * len(cells)


def are_categories(cells: Sequence[Any]) -> bool:
    """Return whether cells are short and recur."""
    return 2 * len(set(map(str, cells))) <= len(cells) and word_count(cells) <= _CATEGORY_WORDS_MAX * len(cells)


def _kind_of(name: str, cells: Sequence[Any], is_first: bool) -> CellKind:
    texts = [str(cell).strip() for cell in cells]
    if all(re.fullmatch(r"[-+]?[\d,]*\.?\d+", text) for text in texts):
        are_whole = all(text.isdecimal() and len(text) < 19 for text in texts)
        is_counter = are_whole and counts_rows(np.array(list(map(int, texts))), name, is_first)
        return "ids" if is_counter or has_id_name(name) else "numbers"
    if all(map(_KEY.fullmatch, texts)) and (are_values(texts) or not are_categories(texts)):
        return "ids"
    return "categories" if are_categories(texts) else "texts"


def guess_roles(rows: Sequence[Mapping[str, Any]]) -> dict[str, str]:
    """Guess roles from a table's first rows, or none if that would learn a nested structure as raw JSON."""
    return {} if nested_column(rows) else _likely_roles(filled_cells(rows))


def nested_column(rows: Sequence[Mapping[str, Any]]) -> str | None:
    """Return the likely prompt or answer if it holds lists or objects, unless its name says that these are meant."""
    columns = filled_cells(rows)
    roles = _likely_roles(columns)
    nested = [name for name in roles if _is_nested(columns[name])]
    has_plain_prompt = any(role == "prompt" and name not in nested for name, role in roles.items())
    for name in nested:
        is_context = roles[name] == "prompt" and has_plain_prompt  # such as the choices of a question
        is_output = roles[name] == "answer" and _column_named([name], (*_OUTPUT_WORDS, "target", "label", "labels"))
        if roles[name] != "messages" and not (is_context or is_output):
            return name
    return None


def _is_nested(cells: Sequence[Any]) -> bool:
    return 2 * sum(isinstance(decode_cell(cell), list | dict) for cell in cells) > len(cells)


def _likely_roles(columns: Mapping[str, Sequence[Any]]) -> dict[str, str]:
    for name, cells in columns.items():
        if as_messages(decode_cell(cells[0])):
            return {name: "messages"}
    kinds = {name: _kind_of(name, cells, not place) for place, (name, cells) in enumerate(columns.items())}
    lengths = {name: sum(len(str(cell)) for cell in cells) / len(cells) for name, cells in columns.items()}
    names = [name for name in columns if kinds[name] != "ids"] or list(columns)
    if len(names) < 2:
        return dict.fromkeys(names, "text")
    roles = dict[str, str]()

    def free_names(kind: CellKind | None = None) -> list[str]:
        return [name for name in names if name not in roles and kind in (None, kinds[name])]

    if len(names) > 2 and (system := _column_named(names, ["system"])):
        roles[system] = "system"
    texts = free_names("texts") or free_names("categories") or free_names()
    texts = [name for name in texts if not _column_named([name], _ANSWER_WORDS)] or texts
    length_min = min(_LONG_TEXT_CHARS, max(lengths[name] for name in texts) / 3)  # A shorter text is a name or a title.
    prompt = _column_named(texts, _PROMPT_WORDS) or next(name for name in texts if lengths[name] > length_min)
    roles[prompt] = "prompt"
    for name in free_names("texts"):
        if _column_named([name], _CONTEXT_WORDS) and len(free_names()) > 1:
            roles[name] = "prompt"
    later_texts = [name for name in free_names("texts") if names.index(name) > names.index(prompt)]
    sentences = [name for name in later_texts if word_count(columns[name]) > _CATEGORY_WORDS_MAX * len(columns[name])]
    answer = (
        _column_named(free_names("texts"), _ANSWER_WORDS)
        or max(sentences, key=lengths.__getitem__, default=None)
        or _column_named(free_names("categories") + free_names("numbers"), _ANSWER_WORDS)
        or (free_names("categories") or later_texts or free_names("texts") or free_names())[-1]
    )
    roles[answer] = "answer"
    return {name: roles[name] for name in columns if name in roles}


def _column_named(names: Sequence[str], words: Sequence[str]) -> str | None:
    """Return the first column whose name has the earliest of `words`."""
    return next((name for word in words for name in names if word in name_words(name)), None)
