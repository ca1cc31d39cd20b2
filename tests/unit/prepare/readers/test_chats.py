"""Tests the chat reader: loss masks, padding and invalid lines."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers import chats
from cyxnode.prepare.readers.chat_forms import Message
from cyxnode.prepare.readers.load import ReadOptions, load, pieces
from cyxnode.protocol.errors import LocalError


class Letters:
    """A token for each letter. A turn is its role's first letter, its text, and a full stop."""

    def __init__(self, *, forgets: bool = False) -> None:
        self._forgets = forgets

    def apply_chat_template(
        self, conversation: list[Message], *, add_generation_prompt: bool, tokenize: bool, return_dict: bool
    ) -> list[int] | str:
        turns = conversation[-1:] if self._forgets else conversation
        text = "".join(f"{turn['role'][0]}{turn['content']}." for turn in turns)
        return [ord(letter) for letter in text + "a" * add_generation_prompt] if tokenize else text


def write(path: Path, *chats: list[str]) -> Path:
    """Each conversation begins with the user."""
    roles = ["user", "assistant"] * 9
    lines = [
        json.dumps({"messages": [{"role": role, "content": text} for role, text in zip(roles, chat, strict=False)]})
        for chat in chats
    ]
    path.write_text("\n\n".join(lines), encoding="utf-8-sig")
    return path


def spelled(row: list[int]) -> str:
    return "".join("_" if token == -100 else chr(token) for token in row)


def test_only_answers_are_learnt(tmp_path: Path) -> None:
    path = write(tmp_path / "chats.jsonl", ["Hi", "Yo", "2?", "No"], ["Hi", "Ja"])
    columns = load(path, tokenizer=Letters())
    assert [spelled(row) for row in columns["input_ids"].tolist()] == ["uHi.aYo.u2?.aNo.", "uHi.aJa." + "\0" * 8]
    assert [spelled(row) for row in columns["labels"].tolist()] == ["_____Yo._____No.", "_____Ja." + "_" * 8]
    assert columns.place(1) == "line 3"
    assert not columns.as_tuple


def test_conversations_that_lose_an_answer_to_the_length_are_named(tmp_path: Path) -> None:
    path = write(tmp_path / "chats.jsonl", ["Hi", "Y"], ["Hi", "Yes"], ["Hello", "Yo"], ["?", "Y", "?", "No"])
    with pytest.warns(DataWarning) as caught_warnings:
        columns = load(path, tokenizer=Letters(), length=7)
    assert [spelled(row) for row in columns["labels"].tolist()] == ["_____Y.", "____Y._"]
    assert spelled(columns["input_ids"].tolist()[1]) == "u?.aY.\0"
    skipped, cut = (str(one.message) for one in caught_warnings)
    assert "1 of 4 conversations (line 7): cut after the last whole answer that fits into 7 tokens" in cut
    assert "2 of 4 conversations (line 3, line 5): left out" in skipped
    with pytest.raises(LocalError, match=r"no whole answer fits into 3 tokens \(line 1, .*at least 6"):
        load(path, tokenizer=Letters(), length=3)


def test_many_chats_are_read_in_pieces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = write(tmp_path / "chats.jsonl", *[["Hi", "Yo"]] * 5)
    monkeypatch.setattr(chats, "PIECE_MAX_BYTES", 2 * 16 * 8)
    assert [part.rows for part in pieces(path, ReadOptions(tokenizer=Letters()))] == [2, 2, 1]


USER = '{"role": "user", "content": "Hi"}'
LINES = {
    "not valid JSON": ("{", "line 2 is not valid JSON"),
    "a list": ("[1]", "line 2 has no messages"),
    "none": ('{"messages": []}', "line 2 has no messages"),
    "role": ('{"messages": [{"role": "bot", "content": "Hi"}]}', "line 2: message 1 has the role 'bot'"),
    "no text": (f'{{"messages": [{USER}, {{"role": "user", "content": 3}}]}}', "message 2 has no text"),
    "no object": ('{"messages": ["Hi"]}', "message 1 has the role 'None'"),
    "no answer": (f'{{"messages": [{USER}]}}', "line 2 has no answer to learn"),
    "deep": ("[" * 100_000, "line 2 is not valid JSON"),
}


@pytest.mark.parametrize(("line", "message"), LINES.values(), ids=LINES)
def test_refusals_name_the_line(tmp_path: Path, line: str, message: str) -> None:
    path = write(tmp_path / "chats.jsonl", ["Hi", "Yo"])
    path.write_text(f"{path.read_text()}\n{line}\n")
    with pytest.raises(LocalError, match=message) as caught:
        load(path, tokenizer=Letters())
    assert (caught.value.field, bool(caught.value.fix)) == (str(path), True)


def test_a_missing_or_unsuitable_tokenizer_is_refused(tmp_path: Path) -> None:
    path = write(tmp_path / "chats.jsonl", ["Hi", "Yo", "2?", "No"])
    with pytest.raises(LocalError, match="needs the model's tokenizer"):
        load(path)
    with pytest.raises(LocalError, match="does not render the text of message 1"):
        load(path, tokenizer=Letters(forgets=True))
