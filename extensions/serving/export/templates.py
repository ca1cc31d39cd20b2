"""Infers the special tokens of a Jinja chat template by rendering a test conversation."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Any

from ....prepare.readers.special_tokens import SpecialTokens
from ..gguf.vocabulary import ChatTokens


class NoChatFormat(Exception):
    """Raised when a chat template cannot be expressed as fixed text between messages."""


def end_tokens(tokenizer: Any) -> list[str]:
    """Return the tokens that end a response, starting with the chat template's end-of-turn token."""
    return list(dict.fromkeys(filter(None, (*SpecialTokens.of(tokenizer).closing[:1], tokenizer.eos_token))))


@dataclass(frozen=True)
class Template:
    """Probes the chat template of a Transformers tokenizer."""

    tokenizer: Any

    def chat_tokens(self) -> ChatTokens:
        """Return the metadata that a GGUF file needs to tokenize a chat as it was tokenized in training."""
        ends = end_tokens(self.tokenizer)
        sample = self._sample or "a"
        pieces = self.tokenizer.tokenize(sample)
        return ChatTokens(
            adds_bos=bool(self.bos),
            space_prefix="".join(pieces).count("▁") > sample.count(" ") + sample.count("▁"),
            end_of_turn=self.tokenizer.convert_tokens_to_ids(ends[0]) if ends else None,
            used=frozenset(self.tokenizer.convert_tokens_to_ids([*pieces, *ends])),
        )

    @cached_property
    def _sample(self) -> str:
        """A short rendered conversation, or "" if the template fails."""
        messages = [
            {"role": role, "content": text} for role, text in zip(("user", "assistant", "user"), "abc", strict=True)
        ]
        try:
            sample: str = self.tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True)
        except Exception:  # A Jinja template can raise any exception, and a model may have none.
            return ""
        return sample

    @cached_property
    def bos(self) -> str:
        """The token that llama.cpp should prepend to every prompt, or "".

        SmolLM2's BOS token does not qualify, because it begins every turn.
        """
        bos: str = self.tokenizer.bos_token or ""
        is_added = self.tokenizer("a")["input_ids"][0] == self.tokenizer.bos_token_id
        if not self._sample:
            return bos if is_added else ""
        return bos if self._sample.startswith(bos) and (is_added or self._sample.count(bos) == 1) else ""
