"""A conversation beyond the context keeps whole answers, and data that mostly loses answers is refused."""

import pytest

from cyxnode.prepare.finetuning.objectives import ObjectiveChoice
from cyxnode.prepare.readers.chats import chat_pieces, chat_tokens
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError
from support.models.tiny_model import save_tiny_model

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def tokenizer(tmp_path_factory):
    from transformers import AutoTokenizer

    return AutoTokenizer.from_pretrained(save_tiny_model(tmp_path_factory.mktemp("models") / "tiny"))


def chat(*texts):
    return {
        "messages": [{"role": ("user", "assistant")[index % 2], "content": text} for index, text in enumerate(texts)]
    }


def learnt(record, tokenizer, length):
    (piece,) = chat_pieces([record], tokenizer, length, pad_to_length=False)
    return [label for label in piece["labels"][0].tolist() if label != -100], piece["labels"].shape[1]


def test_every_length_keeps_exactly_the_answers_that_fit(tokenizer):
    turns = ("Hi", "Hello there", "More?", "Yes, much more", "End?", "Bye")
    wholes = [learnt(chat(*turns[:count]), tokenizer, None) for count in (2, 4, 6)]
    for length in range(wholes[0][1], wholes[-1][1] + 2):
        expected = [labels for labels, width in wholes if width <= length][-1]
        assert learnt(chat(*turns), tokenizer, length)[0] == expected, length


SHORT = chat("Hi", "Yo")
LONG_ANSWER = chat("Hi", "x" * 200)
LONG_CHAT = chat("Hi", "Yo", "More", "x" * 200)
PAIR = {"prompt": "Q", "chosen": "a", "rejected": "b"}


def read(records, tokenizer, **settings):
    return chat_tokens(records, tokenizer, 64, ObjectiveChoice(FinetuneSpec(**settings)))


@pytest.mark.parametrize(
    ("records", "rows"),
    [([SHORT, LONG_ANSWER, LONG_CHAT], 2), ([LONG_CHAT], 1), ([PAIR, *2 * [PAIR | {"rejected": "b" * 200}]], 1)],
)
def test_data_that_mostly_loses_answers_needs_a_maximum_length(tokenizer, records, rows):
    with pytest.raises(LocalError, match=r"would lose answers beyond the model's context.*--max-length 64"):
        read(records, tokenizer)
    assert read(records, tokenizer, max_length=64).rows == rows


def test_a_few_long_records_are_counted_and_a_long_last_prompt_loses_nothing(tokenizer):
    examples = read([SHORT, SHORT, LONG_ANSWER, LONG_CHAT], tokenizer)
    assert examples.rows == 3 and "1 of 4 conversations (row 3): left out" in " ".join(examples.notes)
    assert read([chat("Hi", "Yo", "x" * 200)], tokenizer).rows == 1
