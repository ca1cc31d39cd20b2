"""Looks for a text in decoded tokens, and tells what happened to a text that is not there."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from typing import Any

_UNKNOWN = "the tokenizer has no token for some characters, and writes its unknown token in"
_NORMALIZED = "the tokenizer changes or drops characters in"
_WHITESPACE = "whitespace is removed or changed, usually by the chat template, in"
OMITTED = "some text does not reach the tokens, because the chat template or the layout omits or rewrites it"


def contains(decoded: str, text: str) -> bool:
    """Return whether a text is in the decoded tokens, as it is or with the escapes of JSON or Python."""
    if text in decoded:
        return True
    escaped = json.dumps(text, ensure_ascii=False)[1:-1]
    # Some templates quote a tool's result although it is JSON already.
    quoted_forms = (json.dumps(escaped, ensure_ascii=False), json.dumps(text), repr(text))
    return escaped in decoded or any(form[1:-1] in decoded for form in quoted_forms)


class TokenText:
    """Converts tokens back to text with one tokenizer."""

    def __init__(self, tokenizer: Any) -> None:
        self._tokenizer = tokenizer
        self._backend = getattr(tokenizer, "backend_tokenizer", None)
        self.can_decode = callable(tokenizer) and hasattr(tokenizer, "decode")

    def decode(self, sequences: Iterable[list[int]]) -> str:
        """Return the text of all sequences, including their special tokens."""
        if self._backend is not None:
            return "\0".join(self._backend.decode(tokens, skip_special_tokens=False) for tokens in sequences)
        if not self.can_decode:
            return ""
        return "\0".join(self._tokenizer.decode(tokens, clean_up_tokenization_spaces=False) for tokens in sequences)

    def round_trip(self, text: str) -> str:
        """Return what the tokenizer alone makes of a text."""
        if not self.can_decode:
            return ""
        encodable = text.encode(errors="replace").decode()
        return self.decode([self._tokenizer(encodable, add_special_tokens=False, verbose=False)["input_ids"]])

    def without_outer_tokens(self, text: str) -> str:
        """Remove the special tokens from the start and the end of a text."""
        tokens = [str(token) for token in self._tokenizer.added_tokens_decoder.values() if str(token).strip()]
        text = text.removeprefix(self._tokenizer.bos_token or "")
        while ending := next((token for token in tokens if text.rstrip().endswith(token)), None):
            text = text.rstrip().removesuffix(ending)
        return text

    def problem_of(self, text: str, decoded: str) -> str | None:
        """Return why a text is not in the decoded tokens, or None if it is."""
        if not self.can_decode or contains(decoded, text):
            return None
        round_trip = self.round_trip(text)
        unknown = getattr(self._tokenizer, "unk_token", None)
        if unknown and round_trip.count(unknown) > text.count(unknown):
            return _UNKNOWN
        if not _only_adds_spaces(text.strip(), round_trip.strip()):
            return _NORMALIZED
        # Some decoders put spaces between tokens, which does not mean that the tokens lack anything.
        if contains(decoded, round_trip) and _only_adds_spaces(text, round_trip):
            return None
        return _WHITESPACE if contains(_without_whitespace(decoded), _without_whitespace(text)) else OMITTED


def _without_whitespace(text: str) -> str:
    return re.sub(r"\s+", "", text)


def _only_adds_spaces(text: str, longer: str) -> bool:
    if text == longer:
        return True
    characters = iter(longer)
    return text.replace(" ", "") == longer.replace(" ", "") and all(character in characters for character in text)
