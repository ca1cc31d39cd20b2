"""Reads the conversations in the data exports of ChatGPT, Claude and Open WebUI.

An export keeps edited prompts and regenerated answers as branches of a tree. Only the branch that was shown last is
read, and of its messages only the text that the user saw.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Any

from .chat_forms import Message
from .record import ChatRecord
from .role_guesses import layout_roles

Turn = tuple[Any, str, bool]
"""A message's role, its text, and whether it had content other than text."""
_SOURCE_NOTE = "read as an export of {}: the text of each chat as it was last shown, without titles or hidden messages"
_EXPORT_KEYS = frozenset({"mapping", "chat_messages", "chat", "history"})
_OTHER_CONTENT = "images, files, reasoning or the use of tools are left out, though an answer may refer to them"
_CUT = "cut before a prompt that has no text"
_CITATION = re.compile(r" ?(\ue200[^\ue200\ue201]*\ue201|\u3010\d+(:\d+)?\u2020[^\u3010\u3011]*\u3011)")


def exported_conversation(record: ChatRecord) -> ChatRecord:
    """Return a chat of an export in the layout `messages`, and any other record unchanged."""
    row = record.value
    if not isinstance(row, dict) or _EXPORT_KEYS.isdisjoint(row) or "answer" in layout_roles(row).values():
        return record
    if isinstance(row.get("mapping"), dict) and "current_node" in row:
        return _as_record(record, "ChatGPT", _chatgpt_turns(row))
    if any("sender" in message for message in _objects(row.get("chat_messages"))) or (
        "uuid" in row and isinstance(row.get("chat_messages"), list)
    ):
        return _as_record(record, "Claude", _claude_turns(row))
    if "currentId" in (history := _object(_object(row.get("chat", row)).get("history"))):
        branch = _branch(_object(history.get("messages")), history["currentId"], "parentId")
        turns = ((node.get("role"), _webui_text(node), bool(node.get("files"))) for node in branch)
        return _as_record(record, "Open WebUI", turns)
    return record


def _as_record(record: ChatRecord, product: str, turns: Iterator[Turn]) -> ChatRecord:
    messages = list[Message]()
    notes = dict.fromkeys(record.notes)
    for role, text, has_other_content in turns:
        if has_other_content:
            notes[_OTHER_CONTENT] = None
        if role == "user" and not text.strip():
            notes[_CUT] = None
            break
        if role not in ("user", "assistant") or not text.strip():
            continue
        if messages and messages[-1]["role"] == role:
            messages[-1]["content"] += f"\n\n{text}"
        else:
            messages.append({"role": role, "content": text})
    value = {"messages": messages or [{"role": "user", "content": ""}]}  # The parser then says that it has no answer.
    source_notes = (*record.source_notes, _SOURCE_NOTE.format(product))
    return replace(record, value=value, notes=tuple(notes), source_notes=source_notes)


def _chatgpt_turns(row: Mapping[str, Any]) -> Iterator[Turn]:
    for node in _branch(row["mapping"], row["current_node"], "parent"):
        message = _object(node.get("message"))
        content = _object(message.get("content"))
        metadata = _object(message.get("metadata"))
        kind = str(content.get("content_type"))
        if not message or metadata.get("is_visually_hidden_from_conversation") or kind.endswith("editable_context"):
            continue
        role = _object(message.get("author")).get("role")
        parts = content.get("parts")
        if role == "tool" or message.get("recipient") not in (None, "all") or not isinstance(parts, list):
            yield "tool", "", True
            continue
        texts = [part if isinstance(part, str) else _object(part).get("text") for part in parts]  # or a transcript
        text = _CITATION.sub("", "\n".join(text for text in texts if isinstance(text, str)))
        yield role, text, None in texts or bool(metadata.get("attachments"))


def _claude_turns(row: Mapping[str, Any]) -> Iterator[Turn]:
    messages = _objects(row["chat_messages"])
    if messages and "parent_message_uuid" in messages[-1]:
        nodes = {str(message.get("uuid")): message for message in messages}
        last = row.get("current_leaf_message_uuid") or messages[-1].get("uuid")
        messages = _branch(nodes, last, "parent_message_uuid")
    for message in messages:
        parts = _objects(message.get("content")) or [{"type": "text", "text": message.get("text")}]
        texts = [str(part.get("text") or "").strip() for part in parts if part.get("type") == "text"]
        has_other_content = len(texts) < len(parts) or bool(message.get("attachments") or message.get("files"))
        role = "user" if message.get("sender") == "human" else message.get("sender")
        yield role, "\n\n".join(filter(None, texts)), has_other_content


def _webui_text(message: Mapping[str, Any]) -> str:
    """Return a message without the folded blocks in which Open WebUI shows reasoning and tool calls."""
    first, *blocks = str(message.get("content") or "").split('<details type="')
    return "".join([first, *(block.partition("</details>")[2] for block in blocks)]).strip()


def _branch(nodes: Mapping[str, Any], last: Any, parent_key: str) -> list[Mapping[str, Any]]:
    """Return the nodes from a tree's root to the node `last`."""
    branch = dict[str, Mapping[str, Any]]()
    while isinstance(last, str) and last not in branch and (node := _object(nodes.get(last))):
        branch[last] = node
        last = node.get(parent_key)
    return list(branch.values())[::-1]


def _object(value: Any) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _objects(value: Any) -> list[Mapping[str, Any]]:
    return [item for item in value if isinstance(item, dict)] if isinstance(value, list) else []
