"""Tokenizes a conversation once, although its labels need the tokens of each of its prefixes.

A fast tokenizer first splits a text at its added tokens, such as `<|im_end|>`, and then encodes each part by itself. So
two texts that are equal up to an added token have equal tokens up to there, and only the rest has to be encoded.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from functools import cache, lru_cache
from typing import Any, NamedTuple

_CACHED_ENDINGS = 16  # A template has only a few, such as the header of an answer.


class _SplitPoint(NamedTuple):
    """An added token of the conversation, with its range of characters."""

    token_index: int
    start: int
    end: int


def tokenizes_rendered_text(tokenizer: Any) -> bool:
    """Return whether `apply_chat_template` only renders a text and passes it to the tokenizer."""
    return getattr(tokenizer.apply_chat_template, "__qualname__", "") == "PreTrainedTokenizerBase.apply_chat_template"


def can_reuse_prefixes(tokenizer: Any) -> bool:
    """Return whether `PrefixTokenizer` gives the same tokens as the tokenizer's `apply_chat_template`."""
    return getattr(tokenizer, "is_fast", False) and tokenizes_rendered_text(tokenizer)


class PrefixTokenizer:
    """Encodes any text as the tokenizer does, and quickly if it begins like the current conversation."""

    def __init__(self, tokenizer: Any) -> None:
        self._tokenizer = tokenizer
        self._added_tokens = dict(tokenizer.added_tokens_decoder)
        self._text = ""
        self._tokens: list[int] = []
        self._split_points: list[_SplitPoint] = []
        self._encode_cached = lru_cache(_CACHED_ENDINGS)(self._encode)
        self._always_splits = cache(self._splits_in_any_context)

    def encodings_of(self, texts: list[str]) -> list[Any]:
        """Encode whole conversations for `set_conversation`. Another thread may call this."""
        return list(self._encode(texts).encodings)

    def set_conversation(self, text: str, encoding: Any = None) -> None:
        """Encode the whole text of a conversation, and remember where the tokenizer has split it."""
        if encoding is None:
            (encoding,) = self._encode(text).encodings
        self._text = text
        self._tokens = encoding.ids
        self._split_points = []
        for index in [index for index, token in enumerate(self._tokens) if token in self._added_tokens]:
            token = self._tokens[index]
            start, end = encoding.token_to_chars(index)
            # The unknown token is an added token too, but it stands for other text.
            if self._always_splits(token) and text[start:end].strip() == self._added_tokens[token].content:
                self._split_points.append(_SplitPoint(index, start, end))

    def encode(self, text: str) -> list[int]:
        """Return the tokens of a text, without the begin and end tokens that the tokenizer could add."""
        if text == self._text:
            return self._tokens.copy()
        if shared := self._count_shared_split_points(text):
            point = self._split_points[shared - 1]
            ending: list[int] = self._encode_cached(text[point.start :])["input_ids"]
            if ending[:1] == [self._tokens[point.token_index]]:
                tokens = self._tokens[: point.token_index]
                tokens.extend(ending)
                return tokens
        return list(self._encode_cached(text)["input_ids"])

    def _count_shared_split_points(self, text: str) -> int:
        if self._text.startswith(text):
            return bisect_right(self._split_points, len(text), key=lambda point: point.end)
        return bisect_left(self._split_points, True, key=lambda point: not text.startswith(self._text[: point.end]))

    def _encode(self, text: str | list[str]) -> Any:
        return self._tokenizer(text, add_special_tokens=False, return_attention_mask=False, verbose=False)

    def _splits_in_any_context(self, token: int) -> bool:
        added = self._added_tokens[token]
        is_part_of_another = any(added.content in other.content[1:] for other in self._added_tokens.values())
        is_normalized = added.normalized and self._tokenizer.backend_tokenizer.normalizer is not None
        return not (is_normalized or added.single_word or is_part_of_another)
