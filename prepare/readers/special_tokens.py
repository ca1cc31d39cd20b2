"""Finds the special tokens that a chat template adds, and detects data that already contains them."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from .chat_forms import ChatTranscript

_QUESTION = "zqxj0jxqz"
_ANSWER = "zqxj1jxqz"


@dataclass(frozen=True, slots=True)
class SpecialTokens:
    """The tokens and text that a tokenizer's chat template puts around messages."""

    begin: str = ""  # the BOS token, if the template writes it
    closing: tuple[str, ...] = ()  # the tokens after the last answer; the first one ends its turn
    framing: frozenset[str] = frozenset()  # All the template's special tokens, except those around reasoning.
    before_answer: str = ""  # the text between a question and its answer

    @classmethod
    def of(cls, tokenizer: Any) -> SpecialTokens:
        """Probe a tokenizer's template. The result is empty unless it is a Transformers tokenizer."""
        if not hasattr(tokenizer, "added_tokens_decoder"):
            return cls()
        bos = tokenizer.bos_token or ""
        eos = tokenizer.eos_token or ""
        if not tokenizer.chat_template:
            return cls(closing=(eos,) if eos else ())
        messages = [{"role": "user", "content": _QUESTION}, {"role": "assistant", "content": _ANSWER}]
        try:
            text = tokenizer.apply_chat_template(messages, tokenize=False)
            prompt = tokenizer.apply_chat_template(messages[:1], tokenize=False, add_generation_prompt=True)
        # A template can raise anything. The error is reported with the first real conversation that it rejects.
        except Exception:
            return cls()
        added_tokens = {str(token) for token in tokenizer.added_tokens_decoder.values()}
        framing = {token for token in added_tokens if token.strip() and token in text and "think" not in token}
        suffix = text.rpartition(_ANSWER)[2]
        closing = sorted(
            (token for token in framing if token in suffix),
            key=lambda candidate: (suffix.index(candidate), -len(candidate)),
        )
        before_answer = prompt.rpartition(_QUESTION)[2].partition("<think>")[0].strip()
        return cls(bos if text.startswith(bos) else "", tuple(closing), frozenset(framing), before_answer)

    def is_formatted(self, conversation: ChatTranscript) -> bool:
        """Return whether a plain prompt has been through the chat template already."""
        prompt = conversation.messages[0]["content"]
        return conversation.is_completion and not conversation.tools and self.has_header(prompt)

    def has_header(self, text: str) -> bool:
        """Return whether a text has what the chat template writes before an answer."""
        return any(token in self.before_answer for token in self.framing) and self.before_answer in text

    def without_repeats(self, conversation: ChatTranscript, eos: str) -> ChatTranscript:
        """Remove a leading BOS token and the end tokens after answers, where the template adds its own."""
        messages = list(conversation.messages)
        ends = (*self.closing, eos) if self.closing and eos else self.closing
        if self.begin and messages[0]["content"]:
            messages[0] = {**messages[0], "content": messages[0]["content"].removeprefix(self.begin)}
        for index, message in enumerate(messages):
            if message["role"] == "assistant" and (text := message["content"]):
                while end := next((end for end in ends if text.rstrip().endswith(end)), None):
                    text = text.rstrip().removesuffix(end)
                messages[index] = {**message, "content": text}
        return replace(conversation, messages=messages)

    def found_in(self, conversation: ChatTranscript) -> bool:
        """Return whether the text of a message has a token that the model reads as the border of a turn."""
        return any(token in (message["content"] or "") for message in conversation.messages for token in self.framing)
