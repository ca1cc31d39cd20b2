"""A file's conversations are tokenized in batches and rendered twice each, and give what they give one by one."""

import json
from unittest.mock import patch

import pytest

from cyxnode.prepare.readers.chats import chat_tokens
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, tokenizer_of, tokenizer_with, user

pytest.importorskip("transformers")


def saved(tmp_path, records, last_line=""):
    (path := tmp_path / "chats.jsonl").write_text("".join(json.dumps(each) + "\n" for each in records) + last_line)
    return path


def chats(count):
    return [{"messages": [user(f"Gate {number}?"), assistant(f"Hall {number % 7}.")]} for number in range(count)]


@pytest.mark.parametrize("family", ["smollm2", "mistral", "qwen3"])
def test_a_file_gives_the_tokens_of_its_records(tmp_path, family):
    tokenizer = tokenizer_of(family)
    records = chats(270)
    records[3]["messages"] *= 2
    records[130]["messages"][1]["content"] += tokenizer.eos_token  # It is removed, so the expected text is wrong.
    records[200] = records[199]
    from_file, from_list = (chat_tokens(source, tokenizer, None) for source in (saved(tmp_path, records), records))
    assert from_file.stream.tokens.tolist() == from_list.stream.tokens.tolist()
    assert [note.replace("line", "row") for note in from_file.notes] == list(from_list.notes)


def test_the_tokenizer_gets_batches_and_the_template_runs_twice_for_a_conversation(tmp_path):
    tokenizer = tokenizer_of("smollm2")
    kind = type(tokenizer)
    with (
        patch.object(kind, "__call__", autospec=True, side_effect=kind.__call__) as tokenize,
        patch.object(kind, "get_chat_template", autospec=True, side_effect=kind.get_chat_template) as render,
    ):
        assert chat_tokens(saved(tmp_path, chats(300)), tokenizer, None).rows == 300
    assert tokenize.call_count < 50 and render.call_count < 2 * 300 + 80


@pytest.mark.parametrize(("bad_record", "line"), [(4, 5), (None, 11)])
def test_the_first_fault_of_the_file_is_reported(tmp_path, bad_record, line):
    records = chats(10)
    if bad_record:
        del records[bad_record]["messages"][1]
    with pytest.raises(LocalError, match=f"line {line}"):
        chat_tokens(saved(tmp_path, records, "{broken\n"), tokenizer_of("smollm2"), None)


@pytest.mark.parametrize("answer", ["Hall 1.", "Gate 8? That is in hall 1."])
def test_a_template_that_omits_only_some_texts_is_noticed_after_others_have_passed(tmp_path, answer):
    template = "{% for m in messages %}{{ m.role }}:{{ '' if loop.first and 'Gate 8' in m.content else m.content }}"
    template += "<|end|>{% endfor %}{{ 'assistant:' if add_generation_prompt }}"
    records = chats(10)
    records[8]["messages"][1]["content"] = answer
    with pytest.raises(LocalError, match="line 9: the chat template does not render the text of message 1"):
        chat_tokens(saved(tmp_path, records), tokenizer_with(template), None)


def test_a_template_in_a_record_is_refused_without_being_run(tmp_path):
    tokenizer = tokenizer_of("smollm2")
    records = chats(3)
    records[2]["chat_template_kwargs"] = {"chat_template": "{{ messages }}"}
    with (
        patch.object(tokenizer, "get_chat_template", wraps=tokenizer.get_chat_template) as render,
        pytest.raises(LocalError, match="line 3: chat_template_kwargs sets chat_template"),
    ):
        chat_tokens(saved(tmp_path, records), tokenizer, None)
    assert render.called and "{{ messages }}" not in str(render.call_args_list)
