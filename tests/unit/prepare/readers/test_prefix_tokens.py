"""Reusing a conversation's tokens gives the tokenizer's own result, and encodes each text only once."""

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cyxnode.prepare.readers.chats import chat_tokens
from cyxnode.prepare.readers.prefix_tokens import PrefixTokenizer
from support.models.chat_tokenizers import assistant, tokenizer_of, user

transformers = pytest.importorskip("transformers")
tokenizers = pytest.importorskip("tokenizers")
PARTS = ["a", "b", " ", "\n", "é", "<s>", "<s>b", "<l>", "<r>", "<w>", "<n>", "<i>", "a<i>b", "<unk>"]
TEXTS = st.lists(st.sampled_from(PARTS), max_size=8).map("".join)


@pytest.fixture(scope="module", params=["first", "always"])
def tokenizer(request):
    """This tokenizer marks the start of a text as Llama 2's does, and has added tokens of every kind."""
    vocabulary = {token: number for number, token in enumerate(["<unk>", "▁", "a", "b", "\n", "ab", "▁a"])}
    backend = tokenizers.Tokenizer(tokenizers.models.BPE(vocabulary, [("a", "b"), ("▁", "a")], unk_token="<unk>"))
    backend.pre_tokenizer = tokenizers.pre_tokenizers.Metaspace(prepend_scheme=request.param)
    backend.add_special_tokens(["<unk>", "<s>", "<s>b", "<i>", "a<i>b"])
    for content, option in {"<l>": "lstrip", "<r>": "rstrip", "<w>": "single_word", "<n>": "normalized"}.items():
        backend.add_tokens([tokenizers.AddedToken(content, **{"normalized": False, option: True})])
    return transformers.PreTrainedTokenizerFast(tokenizer_object=backend)


@settings(max_examples=200, deadline=None, derandomize=True, database=None)
@given(conversation=TEXTS, ending=TEXTS)
@example(conversation="a<i>", ending="b")
def test_every_text_gets_the_tokens_of_the_tokenizer(tokenizer, conversation, ending):
    prefixes = PrefixTokenizer(tokenizer)
    prefixes.set_conversation(conversation)
    for end in range(len(conversation) + 1):
        for text in conversation[:end], conversation[:end] + ending:
            assert prefixes.encode(text) == tokenizer.encode(text, add_special_tokens=False)


def test_a_conversation_of_many_turns_is_tokenized_once(monkeypatch):
    tokenizer = tokenizer_of("smollm2")
    encode = type(tokenizer).__call__
    texts = []

    def recording(self, text, **options):
        texts.append(text)
        return encode(self, text, **options)

    monkeypatch.setattr(type(tokenizer), "__call__", recording)
    # The audit converts the first record of a kind several times.
    records = [{"messages": [user("Where to?"), assistant(answer)] * 20} for answer in ("South.", "North.")]
    chat_tokens(records, tokenizer, None)
    assert "".join(texts).count("North.") == 20
