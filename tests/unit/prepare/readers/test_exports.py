"""Exports of chat programs and folders of documents are read properly, or refused by name."""

import json
import zipfile

import numpy as np
import pytest

from cyxnode.prepare.finetuning.table_head import table_head
from cyxnode.prepare.readers import archives
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.detection import is_chats
from cyxnode.prepare.readers.row_rules import NO_RULES, RowRules
from cyxnode.prepare.readers.split_files import split_files
from cyxnode.protocol.errors import LocalError

CHAT = [{"role": "user", "content": "How long?"}, {"role": "assistant", "content": "Five minutes."}]


def node(parent, role, *parts, **fields):
    content = {"content_type": "text", "parts": list(parts)}
    return {"parent": parent, "message": {"author": {"role": role}, "content": content, "recipient": "all"} | fields}


CHATGPT = {
    "title": "Eggs",
    "current_node": "answer",
    "mapping": {
        "root": {"parent": None, "message": None},
        "system": node("root", "system", ""),
        "profile": node("system", "user", "I am Ann", metadata={"is_visually_hidden_from_conversation": True}),
        "prompt": node("profile", "user", {"content_type": "image_asset_pointer"}, "How long?"),
        "thoughts": node("prompt", "assistant", content={"content_type": "thoughts", "thoughts": []}),
        "call": node("thoughts", "assistant", "search('eggs')", recipient="web"),
        "result": node("call", "tool", "Eggs are oval."),
        "answer": node("result", "assistant", "Five minutes. \ue200cite\ue202turn0search1\ue201"),
        "regenerated": node("prompt", "assistant", "An hour."),
    },
}
CLAUDE = {
    "uuid": "1",
    "name": "Eggs",
    "chat_messages": [
        {"sender": "human", "text": "How long?", "content": []},
        {
            "sender": "assistant",
            "text": "Hm. Five minutes.",
            "content": [{"type": "thinking", "thinking": "Hm."}, {"type": "text", "text": " Five minutes."}],
        },
    ],
}
WEBUI_MESSAGES = {
    "1": {"parentId": None, "role": "user", "content": "How long?", "files": [{"type": "image"}]},
    "2": {"parentId": "1", "role": "assistant", "content": '<details type="reasoning">Hm.</details>\nFive minutes.'},
    "3": {"parentId": "1", "role": "assistant", "content": "An hour."},
}
EXPORTS = {
    "ChatGPT": CHATGPT,
    "Claude": CLAUDE,
    "Open WebUI": {"title": "Eggs", "chat": {"history": {"currentId": "2", "messages": WEBUI_MESSAGES}}},
}
PARAGRAPHS = [{"context": "Eggs boil.", "qas": [{"question": "What boils?", "answers": [{"text": "Eggs"}]}]}]
REFUSED = [
    ("Telegram", {"name": "Ann", "type": "personal_chat", "messages": [{"date": "2024", "from": "Ann", "text": "Hi"}]}),
    ("Telegram", {"about": "Your data", "chats": {"list": []}}),
    ("Discord", {"guild": {"id": "1"}, "channel": {"id": "2"}, "messages": [{"content": "Hi", "author": {}}]}),
    ("Discord", [{"ID": 1, "Timestamp": "2024", "Contents": "Hi", "Attachments": ""}]),
    ("Slack", [{"type": "message", "user": "U1", "text": "Hi", "ts": "1.2"}]),
    ("OASST", [{"message_tree_id": "1", "prompt": {"text": "Hi", "role": "prompter", "replies": []}}]),
    ("OASST", [{"message_id": "1", "message_tree_id": "1", "text": "Hi", "role": "prompter"}]),
    ("one message in each row", [{"chat": 1} | message for message in CHAT]),
    ("one message in each row", [{"speaker": "Customer", "text": "Hi"}, {"speaker": "Agent", "text": "Hello"}]),
    ("SQuAD", {"version": "1.1", "data": [{"title": "Eggs", "paragraphs": PARAGRAPHS}]}),
    ("SQuAD", [{"context": "Eggs boil.", "question": "What?", "answers": {"text": ["Eggs"], "answer_start": [0]}}]),
    ("WhatsApp", [{"text": "31/12/23, 21:05 - Ann: Hi\n31/12/23, 21:06 - Bob: Hello\n"}]),
    ("WhatsApp", [{"text": "[1/2/24, 9:05:01\u202fPM] Ann: Hi\n[1/2/24, 9:06:30\u202fPM] Bob: Hello\n"}]),
    ("a list for each split", {"valid": [["Hi", "Hello"]], "train": [["How long?", "Five minutes."], ["Hi", "Yes"]]}),
    ("'thread' holds nested data", [{"title": "How to boil eggs in a pot", "thread": {"posts": [{"by": "Ann"}]}}]),
]


def write(folder, files):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.mark.parametrize("product", EXPORTS)
def test_an_export_gives_the_text_of_the_branch_that_was_shown(tmp_path, product):
    write(tmp_path, {"conversations.json": json.dumps([EXPORTS[product]]), "user.json": "{}", "upload.png": ""})
    (record,) = NO_RULES.checked(read_records(tmp_path), "data", asks=True)
    assert record.value == {"messages": CHAT}
    assert product in str(record.source_notes) and "left out: upload.png, user.json" in record.source_notes[0]
    assert "images, files, reasoning or the use of tools are left out" in record.notes[0]


def test_a_tree_with_a_cycle_ends_and_a_prompt_without_text_cuts_its_chat():
    nodes = {
        "prompt": node("comment", "user", "How long?"),
        "answer": node("prompt", "assistant", "Five minutes."),
        "photo": node("answer", "user", {"content_type": "image_asset_pointer"}),
        "comment": node("photo", "assistant", "Nice egg."),
    }
    (record,) = read_records([{"mapping": nodes, "current_node": "comment"}])
    assert record.value == {"messages": CHAT} and "cut before a prompt that has no text" in record.notes


@pytest.mark.parametrize(("name", "content"), REFUSED)
def test_other_layouts_are_refused_by_name_and_get_no_guessed_roles(tmp_path, name, content):
    path = write(tmp_path, {"data.json": json.dumps(content)}) / "data.json"
    with pytest.raises(LocalError, match=name):
        list(NO_RULES.checked(read_records(path), "data", asks=True))
    assert not any(table_head(path, NO_RULES).roles)
    assert is_chats(path, tokenizer=object())


def test_messages_that_are_plain_texts_still_train_with_a_note_which_chosen_roles_remove():
    rows = [{"type": "message", "text": "Hi", "ts": "1.2"}]
    (record,) = NO_RULES.checked(read_records(rows), "data")
    assert "is a Slack export" in record.source_notes[0]
    (record,) = RowRules({"text": "text"}).checked(read_records(rows), "data", asks=True)
    assert record.source_notes == ()


def test_a_log_is_not_taken_for_a_chat():
    rows = [{"text": "2024-01-31 21:05:01 - INFO: started\n" * 3}]
    assert len(list(NO_RULES.checked(read_records(rows), "data", asks=True))) == 1


def test_documents_are_plain_texts_and_the_other_files_are_named(tmp_path):
    pages = {"dev/setup.md": "# Setup", "intro.txt": "Welcome", "training.md": "# Training", "usage.md": "# Usage"}
    write(tmp_path, pages | {"logo.png": "", "plan.pdf": ""})
    records = list(read_records(tmp_path))
    assert {record.file: record.value["text"] for record in records} == pages
    assert not any(record.validation for record in records)
    assert records[0].source_notes[0].endswith("left out: logo.png, plan.pdf")
    assert is_chats(tmp_path, tokenizer=object()) and split_files(tmp_path) is None


@pytest.mark.parametrize("name", ["chats.jsonl", "train.txt"])
def test_notes_beside_training_data_are_left_out(tmp_path, name):
    files = split_files(write(tmp_path, {name: "", "notes.md": ""}), for_text=True)
    assert files.note == f"training: {name}; left out: notes.md"


@pytest.mark.slow
def test_an_archive_of_too_many_files_is_refused_before_it_is_parsed(tmp_path, monkeypatch):
    with zipfile.ZipFile(path := tmp_path / "many.zip", "w") as archive:
        for number in range(65_536):
            archive.writestr(str(number), "")
    monkeypatch.setattr(archives, "ENTRIES_MAX", 65_535)
    monkeypatch.delattr(zipfile, "ZipFile")
    with pytest.raises(LocalError, match="has over 65,535 files"):
        archives.open_archive(path)


@pytest.mark.parametrize("metadata", [{"guild": "cooks", "channel": "eggs"}, {"type": "chat"}])
def test_a_chat_that_was_converted_from_an_export_is_read(metadata):
    messages = [{"from": "human", "text": "Hi", "date": "1"}, {"from": "gpt", "text": "Hello", "date": "2"}]
    (record,) = NO_RULES.checked(read_records([metadata | {"messages": messages}]), "data")
    assert record.value["messages"] == messages


def test_a_prompt_with_its_answer_is_not_replaced_by_the_chat_that_it_came_from():
    row = {"prompt": "Hi", "completion": "Hello", "chat_messages": [{"sender": "human", "text": "Other"}]}
    assert [record.value for record in read_records([row])] == [row]


def test_a_telegram_export_with_photos_is_named(tmp_path):
    export = {"type": "personal_chat", "messages": [{"date": "2024-01-31", "from": "Ann", "text": "Hi"}]}
    write(tmp_path, {"result.json": json.dumps(export), "photos/photo_1.jpg": ""})
    assert is_chats(tmp_path, tokenizer=object())
    with pytest.raises(LocalError, match="is a Telegram export"):
        list(NO_RULES.checked(read_records(tmp_path), "data"))


@pytest.mark.filterwarnings("ignore::PendingDeprecationWarning")
def test_the_rows_of_a_matrix_are_not_text():
    assert not is_chats([{"features": np.matrix([[1, 2]])}], tokenizer=object())
