"""Every trained answer follows its inference prompt and ends with a stop token, in all templates that TRL ships."""

import json
from copy import deepcopy
from importlib.util import find_spec
from itertools import groupby
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.prepare.readers.chat_forms import ConversationError, parse_conversation
from cyxnode.prepare.readers.chat_template import ChatEncoder
from cyxnode.prepare.readers.chats import chat_pieces
from cyxnode.prepare.readers.prompting import with_defaults
from cyxnode.protocol.errors import LocalError
from support.models.chat_tokenizers import assistant, tokenizer_with, trained_texts, user

pytest.importorskip("transformers")

TEMPLATES = Path(find_spec("trl").origin).with_name("chat_templates")
STOP_TOKENS = (  # These end a turn in the families of the templates.
    "</s>", "<|im_end|>", "<|eot_id|>", "<|eot|>", "<end_of_turn>", "<turn|>", "<|tool_response>", "<|return|>",
    "<|call|>", "<|END_OF_TURN_TOKEN|>", "<｜end▁of▁sentence｜>", "<|user|>", "<|observation|>", "</assistant>",
    "<|content_model_end_sampling|>", "<end_of_utterance>",
)  # fmt: skip
PARAMETERS = {"type": "object", "properties": {"port": {"type": "string", "description": "Its name"}}}
TOOLS = [{"type": "function", "function": {"name": "tide", "description": "TOOL", "parameters": PARAMETERS}}]
CALL = {"id": "call00001", "type": "function", "function": {"name": "tide", "arguments": {"port": "ANSWER1"}}}
RESULT = {"role": "tool", "tool_call_id": "call00001", "name": "tide", "content": "QUESTION2"}
FIRST = user("QUESTION1")
SECOND = user("QUESTION2")
RECORDS = {
    "plain": {"messages": [FIRST, assistant("ANSWER1"), SECOND, assistant("\n ANSWER2")]},
    "system": {"messages": [{"role": "system", "content": "QUESTION0"}, FIRST, assistant("ANSWER1")]},
    "keyed": {"messages": [FIRST, assistant("ANSWER1", reasoning_content="REASON1"), SECOND, assistant("ANSWER2")]},
    "inline": {"messages": [FIRST, assistant("ANSWER1"), SECOND, assistant("<think>\nREASON2\n</think>\n\nANSWER2")]},
    "tools": {"messages": [FIRST, assistant("", tool_calls=[CALL]), RESULT, assistant("ANSWER2")], "tools": TOOLS},
}


def trl_tokenizer(name):
    return tokenizer_with.__wrapped__((TEMPLATES / f"{name}.jinja").read_text(encoding="utf-8"))


def trained_answers(tokenizer, record):
    """Return the trained text of each answer, after checking that it follows the prompt that Transformers builds."""
    encoder = ChatEncoder(tokenizer)
    conversation, _ = encoder.adapt_calls(parse_conversation(record))
    runs = []
    for example in encoder.encode(conversation):
        for is_trained, run in groupby(enumerate(example.labels), lambda item: item[1] != -100):
            positions, labels = zip(*run, strict=True)
            if is_trained:
                runs.append((example.tokens[: positions[0]], tokenizer.decode(list(labels))))
    runs.sort(key=lambda run: len(run[0]))
    arguments = {"tools": record.get("tools"), "return_dict": False, **encoder.prompting.template_arguments}
    for index, (prompt, text) in zip(conversation.answers, runs, strict=True):
        history = conversation.messages[:index]
        assert prompt == tokenizer.apply_chat_template(history, add_generation_prompt=True, **arguments)
        assert text.rstrip().endswith(encoder.prompting.stop_tokens)
    return [text for _, text in runs]


def is_supported(tokenizer, record):
    """Return whether the template itself accepts a record and writes all its texts."""
    try:
        text = tokenizer.apply_chat_template(record["messages"], tools=record.get("tools"), tokenize=False)
    except Exception:
        return False
    words = ("QUESTION0", "QUESTION1", "QUESTION2", "ANSWER1", "REASON", '"TOOL')
    return all(word.strip('"') in text for word in words if word in json.dumps(record))


@pytest.mark.slow
@pytest.mark.parametrize("name", sorted(path.stem for path in TEMPLATES.glob("*.jinja")))
def test_answers_follow_their_prompts_and_stop(name):
    tokenizer = trl_tokenizer(name)
    stops = (*STOP_TOKENS, "<|end|>") if name.startswith("phi") else STOP_TOKENS
    for kind, record in RECORDS.items():
        try:
            answers = trained_answers(tokenizer, record)
        except ConversationError as error:
            assert not is_supported(tokenizer, record), (kind, error.problem)
            continue
        for number, text in enumerate(answers, 1):
            assert text.count(f"ANSWER{number}") == 1 and "QUESTION" not in text, kind
            assert text.count("REASON") == json.dumps(record).count(f"REASON{number}"), kind
            assert text.rstrip().endswith(stops), kind


DEEPSEEK_END = "<｜end▁of▁sentence｜>"


@pytest.mark.parametrize(
    ("name", "answer", "expected", "note"),
    [
        ("qwen3_5_think", assistant("A"), "A<|im_end|>\n", "enable_thinking=False"),
        ("qwen3_5_nothink", assistant("A", reasoning="R"), "R\n</think>\n\nA<|im_end|>\n", "enable_thinking=True"),
        ("qwen3_thinking_2507", assistant("A"), "\n</think>\n\nA<|im_end|>\n", "close the block at once"),
        ("deepseek_r1_distill", assistant("A"), f"\n</think>\n\nA{DEEPSEEK_END}", "close the block at once"),
        ("deepseek_r1_distill", assistant("<think>R</think>A"), f"R\n</think>\n\nA{DEEPSEEK_END}", "put back"),
        (
            "deepseek_r1_distill_v2",
            assistant("A", thinking="R"),
            f"<think>\nR\n</think>\n\nA{DEEPSEEK_END}",
            "put back",
        ),
        ("gemma4", assistant("A", reasoning="R"), "<|channel>thought\nR\n<channel|>A<turn|>\n", "enable_thinking=True"),
        ("gemma4", assistant("<think>R</think>A"), "<think>R</think>A<turn|>\n", "part of the visible answer"),
        ("gemma4_v7", assistant("A"), "A<turn|>\n", "other tokens before an answer"),
        ("glm4moe", assistant("A"), "\n<think></think>\nA<|user|>", "<|user|> is added"),
        ("smollm2", assistant("A</s>B"), "A</s>B<|im_end|>\n", "contains a stop token"),
    ],
)
def test_an_answer_is_what_the_model_must_write_and_the_user_is_told(name, answer, expected, note):
    tokenizer = trl_tokenizer(name)
    record = {"messages": [FIRST, answer]}
    assert trained_answers(tokenizer, record) == [expected]
    assert note in " ".join(next(chat_pieces([record], tokenizer)).notes)


def test_reasoning_is_refused_where_the_record_turns_thinking_off():
    record = RECORDS["keyed"] | {"chat_template_kwargs": {"enable_thinking": False}}
    with pytest.raises(LocalError, match=r"row 1 has an answer with reasoning.*turns thinking off"):
        next(chat_pieces([record], trl_tokenizer("qwen3")))


@pytest.mark.parametrize("name", ["qwen3_5_think", "gemma4_v7"])
def test_both_answers_of_a_pair_have_one_prompt_if_only_one_has_reasoning(name):
    from cyxnode.prepare.finetuning.objectives.dpo import DPO

    tokenizer = trl_tokenizer(name)
    pair = {"prompt": [FIRST], "chosen": [assistant("A", reasoning_content="R")], "rejected": [assistant("B")]}
    [piece] = chat_pieces([pair], tokenizer, record_format=DPO.examples)
    prompt = tokenizer.apply_chat_template([FIRST], add_generation_prompt=True, enable_thinking=True, return_dict=False)
    for tokens, labels in zip(piece["input_ids"][0], piece["labels"][0], strict=True):
        assert tokens[: (labels != -100).argmax()].tolist() == prompt


@settings(max_examples=40, derandomize=True)
@given(
    header=st.sampled_from(["<|bot|>", "<|bot|>\n", "Bot: ", "### Response:\n"]),
    generation_header=st.sampled_from([None, None, "", "Bot:", "BOT>"]),
    ending=st.sampled_from(["<|end|>", "<|end|>\n--\n", "</s><s>", "[END]", "\n", ""]),
    texts=st.lists(st.text("a \n.", max_size=3).map("{}x".format), min_size=1, max_size=3),
)
def test_any_custom_template_gives_answers_that_stop(header, generation_header, ending, texts):
    generation_header = header if generation_header is None else generation_header
    tokenizer = tokenizer_with.__wrapped__(
        f"{{% for m in messages %}}{{{{ ('User: ' if m.role == 'user' else {header!r}) + m.content + {ending!r} }}}}"
        f"{{% endfor %}}{{{{ {generation_header!r} if add_generation_prompt }}}}"
    )
    messages = [message for text in texts for message in (FIRST, assistant(text))]
    stop = "<|end|>" if "<|end|>" in ending else "</s>"
    for text, answer in zip(texts, trained_answers(tokenizer, {"messages": messages}), strict=True):
        assert answer.endswith(text + ending.partition(stop)[0] + stop)


def test_a_tokenizer_without_any_stop_token_is_reported():
    tokenizer = deepcopy(tokenizer_with("{% for m in messages %}{{ m.content }}[END]{% endfor %}"))
    tokenizer.eos_token = None
    assert "cannot learn to stop" in " ".join(next(chat_pieces([RECORDS["plain"]], tokenizer)).notes)


def test_a_plain_prompt_that_merges_with_its_completion_is_reported():
    tokenizer = tokenizer_with(None)
    records = [{"prompt": "Tide? ", "completion": "at six"}, {"prompt": "Tide?", "completion": " at six"}]
    [piece] = chat_pieces(records, tokenizer)
    assert trained_texts(tokenizer, piece["labels"][0].tolist()) == [" at six</s>"]
    assert "(row 1): the last token of a prompt merges" in " ".join(piece.notes)


@settings(max_examples=30, derandomize=True)
@given(st.recursive(st.none() | st.booleans() | st.integers() | st.text() | st.just('" %}\\'), st.lists, max_leaves=3))
def test_a_default_argument_renders_like_a_given_one(value):
    def render(template, **arguments):
        return tokenizer_with(None).apply_chat_template([FIRST], chat_template=template, tokenize=False, **arguments)

    template = "\n {% macro show() %}{{ mood | tojson }}{% endmacro %}{{ show() }}"
    assert render(with_defaults(template, {"mood": value})) == render(template, mood=value)
    assert render(with_defaults(template, {"mood": value}), mood="own") == render(template, mood="own")
