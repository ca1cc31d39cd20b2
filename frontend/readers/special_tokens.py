"""The special tokens that frame a conversation, and data that has them already."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from .chat_forms import ChatTranscript

_QUESTION = "zqxj0jxqz"
_ANSWER = "zqxj1jxqz"


@dataclass(frozen=True, slots=True)
class SpecialTokens:
    """What a tokenizer and its chat template write around the text of messages."""

    begin: str = ""  # the BOS token, if the template writes it
    closing: tuple[str, ...] = ()  # the tokens after the last answer; the first one ends its turn
    framing: frozenset[str] = frozenset()  # all of them, but for those around reasoning
    before_answer: str = ""  # the text between a question and its answer

    @classmethod
    def of(cls, tokenizer: Any) -> SpecialTokens:
        """Nothing is known of a tokenizer that is not one of `transformers`."""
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
        except Exception:  # a template is a program; the first conversation that it rejects is reported
            return cls()
        added = {str(token) for token in tokenizer.added_tokens_decoder.values()}
        framing = {token for token in added if token.strip() and token in text and "think" not in token}
        after = text.rpartition(_ANSWER)[2]
        closing = sorted((token for token in framing if token in after), key=lambda one: (after.index(one), -len(one)))
        before_answer = prompt.rpartition(_QUESTION)[2].partition("<think>")[0].strip()
        return cls(bos if text.startswith(bos) else "", tuple(closing), frozenset(framing), before_answer)

    def is_formatted(self, conversation: ChatTranscript) -> bool:
        """Whether a plain prompt has been through the chat template already."""
        prompt = conversation.messages[0]["content"]
        return conversation.is_completion and not conversation.tools and self.has_header(prompt)

    def has_header(self, text: str) -> bool:
        """Whether a text has what the chat template writes before an answer."""
        return any(token in self.before_answer for token in self.framing) and self.before_answer in text

    def without_repeats(self, conversation: ChatTranscript, eos: str) -> ChatTranscript:
        """Without a BOS token at its start and end tokens after its answers, where the template writes its own."""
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
        """Whether the text of a message has a token that the model reads as the border of a turn."""
        return any(token in (one["content"] or "") for one in conversation.messages for token in self.framing)
