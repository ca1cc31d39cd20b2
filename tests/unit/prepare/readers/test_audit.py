"""Each value of a record reaches the tokens unchanged, or is reported with its count and lines."""

import json
from copy import deepcopy
from dataclasses import replace

import pytest

from cyxnode.prepare.readers.chat_examples import supervised_examples
from cyxnode.prepare.readers.chats import chat_tokens
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import TEMPLATES, assistant, tokenizer_of, tokenizer_with, tokens_and_notes, user

transformers = pytest.importorskip("transformers")
tokenizers = pytest.importorskip("tokenizers")

CHAT = {"messages": [user("is 1 math?"), assistant("yes")]}
PAIR = {"question": "Its colour?", "chosen": "Green.", "rejected": "No idea."}
PARAMETERS = {"type": "object", "properties": {"port": {"type": "string", "description": 'A "name"'}}}
TOOLS = [{"type": "function", "function": {"name": "tide", "description": "Reads", "parameters": PARAMETERS}}]


def call(identifier, arguments):
    return {"id": identifier, "type": "function", "function": {"name": "tide", "arguments": arguments}}


def result(identifier):
    return {"role": "tool", "tool_call_id": identifier, "name": "tide", "content": '{"hour": 6}'}


def tokenizer_rendering(expression):
    return tokenizer_with(
        "{% for m in messages %}<|start|>{{ m.role }}:" + expression + "</s>{% endfor %}"
        "{% if add_generation_prompt %}<|start|>assistant:{% endif %}"
    )


def audit_notes(source, tokenizer=None, length=4096):
    notes = tokens_and_notes(source, tokenizer, length)[1].splitlines()
    return [note.partition(": ")[2] for note in notes if note.endswith(("'", "others"))]


@pytest.mark.parametrize("family", sorted(path.stem for path in TEMPLATES.glob("*.jinja")))
def test_ordinary_records_are_not_reported(family):
    turns = [user('Åbo, "x"\n\n😀?'), assistant("[1, 2]", weight=0), user("user"), assistant('{"a":  1}', weight=1)]
    masked = [user([{"type": "text", "text": "Q"}], masked=True), assistant("A", masked=False)]
    records = [{"messages": turns}, {"messages": masked}, {"instruction": "Q", "input": "", "output": 420}]
    assert audit_notes(records, tokenizer_of(family)) == []


@pytest.mark.slow
@pytest.mark.parametrize("family", ["qwen2_5", "qwen3", "qwen3_5_think", "glm4moe", "gptoss"])
@pytest.mark.parametrize("encode", [dict, json.dumps])
def test_ordinary_tool_calls_are_not_reported(family, encode):
    calls = [call("call00001", encode({"port": 'Å"\n', "hours": [1, 2.5], "safe": True}))]
    messages = [user("Q"), assistant(None, tool_calls=calls), result("call00001"), assistant("A")]
    assert audit_notes([{"messages": messages, "tools": TOOLS}], tokenizer_of(family)) == []


SWAPPED = [assistant("", tool_calls=[call("c1", {}), call("c2", {})]), result("c2"), result("c1"), assistant("A")]


@pytest.mark.parametrize(
    ("record", "names"),
    [
        (
            CHAT | {"id": 1, "topic": "math", "source": "user"},
            "columns without a role are not used: 'id', 'topic', 'source'",
        ),
        (CHAT | {"{meta}": {"tags": ["a"]}}, "columns without a role are not used: '{meta}'"),
        (CHAT | {"system": "Be brief", "system_prompt": "Be kind"}, "'system_prompt'"),
        (CHAT | {"chat_template_kwargs": {"enable_thinkin": False}}, "'chat_template_kwargs'"),
        ({"Prompt": "First", "prompt": "Second", "completion": "A"}, "'Prompt'"),
        ({"messages": [user("I am Ann", name="Ann"), assistant("A")]}, "keys that are not used: 'messages[].name'"),
        ({"messages": [user("Q"), assistant("A", value="B")]}, "'messages[].value'"),
        (
            {"messages": [user([{"text": "Q", "cite": {"page": 3}}]), assistant("A")]},
            "'messages[].content[].cite.page'",
        ),
        ({"messages": [user("Q"), *SWAPPED]}, "'messages[].tool_calls[].id', 'messages[].tool_call_id'"),
    ],
)
def test_unused_values_are_reported_even_if_the_tokens_have_them_by_chance(record, names):
    (note,) = audit_notes([CHAT, *[record] * 20])
    assert note.startswith("20 of 21 conversations (row 2, row 3, row 4, row 5, row 6, …): ")
    assert note.endswith(names)


def test_columns_that_different_records_fill_share_one_note():
    assert audit_notes([CHAT | {"url": "x.org"}, CHAT, CHAT | {"url": "y.org", "owner": "Ann"}]) == [
        "2 of 3 conversations (row 1, row 3): columns without a role are not used: 'url', 'owner'"
    ]


def test_the_history_beside_a_pair_is_reported_unless_it_repeats_the_pair():
    history = {"messages": [user("My boat is green."), assistant("Noted.")]}
    assert audit_notes([PAIR | history]) == ["1 of 1 preference pairs (row 1): columns that are not used: 'messages'"]
    whole = {"chosen": [user("Q"), assistant("A")], "rejected": [user("Q"), assistant("B")]}
    repeating = whole | {"prompt": "Q", "messages": whole["chosen"]}
    first, second = audit_notes([repeating, repeating | history, repeating | {"prompt": "Other"}])
    assert "(row 2)" in first
    assert first.endswith("'messages[].content'")
    assert second.endswith("(row 3): columns that are not used: 'prompt'")


@pytest.mark.parametrize(
    ("expression", "text", "problem"),
    [
        ("{{ m.content | trim }}", "    return x", "whitespace is removed"),
        ("{{ m.content | replace('\\n\\n', '\\n') }}", "a\n\nb", "whitespace is removed"),
        ("{{ m.content | e }}", "a < b", "omits or rewrites"),
        ("{{ m.content.split('##')[-1] }}", "title ## body", "omits or rewrites"),
    ],
)
def test_what_a_template_rewrites_is_reported_even_in_a_truncated_record(expression, text, problem):
    records = [
        {"messages": [user(question), assistant("A"), user("Q"), assistant("A" * 99)]} for question in ("Q", text)
    ]
    records += 2 * [{"messages": [user("Q"), assistant("A")]}]
    (note,) = audit_notes(records, tokenizer_rendering(expression), length=60)
    assert note.startswith("1 of 4 conversations (row 2)")
    assert problem in note


def test_arguments_that_a_template_omits_are_found_inside_json_text():
    tokenizer = tokenizer_rendering("{{ m.content or '' }}{% for c in m.tool_calls %}{{ c.function.name }}{% endfor %}")
    turns = [{"from": "human", "value": "Q"}, {"from": "function_call", "value": json.dumps(call("", {"port": "Åbo"}))}]
    assert "'conversations[].value.function.arguments.*'" in audit_notes([{"conversations": turns}], tokenizer)[0]


def test_reasoning_that_a_template_drops_from_the_history_is_reported():
    thought = [user("Q"), assistant("A", reasoning_content="Let me see")]
    records = [{"messages": thought}, {"messages": [thought[0], thought[1] | {"weight": 0}, *CHAT["messages"]]}]
    for ordered, place in ((records, "(row 2)"), (records[::-1], "(row 1)")):
        (note,) = audit_notes(ordered, tokenizer_of("qwen3"))
        assert place in note
        assert note.endswith("'messages[].reasoning_content'")


def test_what_a_tokenizer_normalizes_is_reported():
    tokenizer = deepcopy(tokenizer_with(None))
    tokenizer.backend_tokenizer.normalizer = tokenizers.normalizers.NFKC()
    notes = audit_notes([{"text": "x2"}, {"text": "x²"}], tokenizer)
    assert notes == ["1 of 2 texts (row 2): the tokenizer changes or drops characters in: 'text'"]


@pytest.mark.parametrize(("unknown", "problem"), [("<unk>", "unknown token"), (None, "drops characters")])
def test_characters_outside_the_vocabulary_are_reported(unknown, problem):
    inner = tokenizers.Tokenizer(tokenizers.models.BPE({"<unk>": 0, "a": 1, "b": 2}, [], unk_token=unknown))
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=inner, unk_token=unknown, eos_token="</s>")
    (note,) = audit_notes([{"text": "abba"}, {"text": "abéba"}], tokenizer)
    assert "(row 2)" in note
    assert problem in note


def test_a_fault_of_the_parser_is_found():
    def faulty_format(record, encoder, changes):
        return supervised_examples(
            replace(record, value={"text": record.value["text"].split(";")[0]}), encoder, changes
        )

    (note,) = chat_tokens([{"text": "one"}, {"text": "one;two"}], tokenizer_with(None), None, faulty_format).notes
    assert note.startswith("1 of 2 texts (row 2): some text does not reach the tokens")


def test_the_number_of_experiments_does_not_grow_with_the_data():
    def experiments(count):
        calls = []

        def counting_format(record, encoder, changes):
            calls.append(record)
            return supervised_examples(record, encoder, changes)

        records = [{"text": f"Tide {number}", "id": number} for number in range(count)]
        chat_tokens(records, tokenizer_with(None), None, counting_format)
        return len(calls) - count

    assert experiments(30) == experiments(300) > 0


def test_a_repeated_key_and_a_last_question_are_reported(tmp_path):
    path = tmp_path / "chats.jsonl"
    unanswered = json.dumps({"messages": [*CHAT["messages"], user("And?")]})
    path.write_text('{"prompt": "P", "prompt": "Q", "completion": "A"}\n' + unanswered)
    notes = tokens_and_notes(path)[1]
    assert "(line 1): an object repeats a key, such as 'prompt'" in notes
    assert "(line 2): the messages after the last answer are not learnt" in notes


def test_a_dialogue_in_json_text_stays_text():
    dialogue = json.dumps(CHAT["messages"])
    for question, answer in (("Write one", dialogue), (dialogue, "A summary"), (dialogue, dialogue)):
        tokens, notes = tokens_and_notes([{"instruction": question, "output": answer}])
        assert tokens == tokens_and_notes([{"messages": [user(question), assistant(answer)]}])[0]
        assert "is read as text" in notes


@pytest.mark.parametrize("column", ["prompt", "chosen", "completion"])
def test_an_unknown_role_is_named_with_its_column(column):
    answers = {} if column == "completion" else {"chosen": [assistant("A")], "rejected": [assistant("B")]}
    record = {"prompt": [user("Q")], **answers, column: [{"role": "customer", "content": "Q"}]}
    with pytest.raises(LocalError, match=f"row 1: message 1 of {column} has the role 'customer'"):
        tokens_and_notes([record])


def test_messages_that_numpy_has_shortened_are_refused(tmp_path):
    datasets = pytest.importorskip("datasets")
    datasets.Dataset.from_list([{"messages": CHAT["messages"] * 501}]).to_csv(tmp_path / "long.csv")
    with pytest.raises(LocalError, match="line 2: messages is not a list"):
        tokens_and_notes(tmp_path / "long.csv")


def test_metadata_with_ever_new_keys_is_one_finding():
    records = [{"text": "Tide", "meta": {f"key{number}": number}} for number in range(600)]
    (note,) = audit_notes(records, tokenizer_with(None))
    assert note.startswith("600 of 600 texts")
