"""Names the well-known layouts that are not read, and from which a guess would learn the wrong thing."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from .role_guesses import layout_roles

_CHAT_FIX = (
    'write each chat as one line {"messages": [{"role": "user", "content": "…"}, …]}, in which the speaker to '
    "imitate has the role assistant"
)
_ANSWER_FIX = "give a table with the columns context, question and answer, and one answer as text in each row"
_SPEAKER_COLUMNS = ("role", "sender", "speaker", "from", "author")
_ASKERS = {"user", "human", "prompter", "customer"}
_ANSWERERS = {"assistant", "gpt", "model", "bot", "ai", "agent"}
_WHATSAPP_LINE = re.compile(
    r"\u200e?\[?\d{1,4}[./-]\d\d?[./-]\d{1,4},? \d\d?[:.]\d\d[^\]\n-]{0,12}(\]| -) [^:]{1,60}: "
)
_LOG_LEVEL = re.compile(r"\b(DEBUG|INFO|WARN|WARNING|ERROR)\b")
_LINES_CHECKED = 20


@dataclass(frozen=True, slots=True)
class ForeignLayout:
    """A layout's name, and what to give instead. `paths` are keys that one row has, with dots between nested keys."""

    name: str
    paths: tuple[str, ...] = ()
    fix: str = _CHAT_FIX


_LAYOUTS = (
    ForeignLayout("a Telegram export", ("type", "messages.date", "messages.text")),
    ForeignLayout("a Telegram export", ("chats.list",)),
    ForeignLayout("a Discord export", ("guild", "channel", "messages")),
    ForeignLayout("a Discord export", ("authorid", "author", "date", "content")),
    ForeignLayout("a Discord export", ("id", "timestamp", "contents", "attachments")),
    ForeignLayout("a Slack export", ("type", "ts", "text")),
    ForeignLayout("a Slack export", ("creator", "members", "is_archived", "is_general")),
    ForeignLayout("a Messenger or Instagram export", ("participants", "messages.sender_name")),
    ForeignLayout("an OpenAssistant (OASST) message tree", ("message_tree_id", "prompt.replies")),
    ForeignLayout("an OpenAssistant (OASST) table of single messages", ("message_id", "message_tree_id", "role")),
    ForeignLayout("SQuAD's nested JSON", ("data.paragraphs",), _ANSWER_FIX),
    ForeignLayout("SQuAD's nested JSON", ("paragraphs.qas",), _ANSWER_FIX),
    ForeignLayout("in SQuAD's layout, with lists of answers", ("question", "answers.answer_start"), _ANSWER_FIX),
)


def foreign_layout(rows: Sequence[Mapping[str, Any]]) -> ForeignLayout | None:
    """Recognize a layout by a source's first rows."""
    if not rows or "answer" in layout_roles(rows[0]).values():
        return None
    messages = _value_at(rows[0], "messages")
    if isinstance(messages, list) and any(map(has_speaker, messages)):  # The export has already been converted.
        return None
    for layout in _LAYOUTS:
        if all(_value_at(rows[0], path) is not None for path in layout.paths):
            return layout
    if len(rows) == 1 and "train" in rows[0] and all(isinstance(split, list) for split in rows[0].values()):
        return ForeignLayout("one object with a list for each split")
    for column in _SPEAKER_COLUMNS:
        speakers = {str(_value_at(row, column)).lower() for row in rows}
        if speakers & _ASKERS and speakers & _ANSWERERS and "messages" not in layout_roles(rows[0]).values():
            return ForeignLayout("a table with one message in each row")
    if len(rows[0]) == 1 and isinstance(text := rows[0].get("text"), str):
        lines = text.split("\n", _LINES_CHECKED)[:_LINES_CHECKED]
        headers = [match[0] for line in lines if (match := _WHATSAPP_LINE.match(line))]
        if len(headers) > max(1, len(lines) // 3) and not _LOG_LEVEL.search("".join(headers)):
            return ForeignLayout("a WhatsApp export")
    return None


def has_speaker(row: Mapping[str, Any]) -> bool:
    """Return whether a row may be a single message, which only further rows can show."""
    return any(str(_value_at(row, column)).lower() in _ASKERS | _ANSWERERS | {"system"} for column in _SPEAKER_COLUMNS)


def _value_at(value: Any, path: str) -> Any:
    """Follow keys in any case, and in a list its first item."""
    for key in path.split("."):
        value = value[0] if isinstance(value, list) and value else value
        items = value.items() if isinstance(value, Mapping) else ()
        value = next((item for name, item in items if str(name).lower() == key), None)
    return value
