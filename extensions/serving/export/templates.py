"""Infers the fixed text and special tokens of a Jinja chat template by rendering test conversations."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import msgspec

from ....executor.limits import CHAT_FORMAT_MAX_BYTES
from ....prepare.readers.special_tokens import SpecialTokens
from ....protocol.causes import cause_of
from ....protocol.inference import Turn
from ....protocol.limits.compute import FRAMING_TOKENS_MAX, TURN_TOKENS_MAX
from ..gguf.vocabulary import ChatTokens
from ..text.chat_format import ChatFormat

_MARK = re.compile(r"zqxj\djxqz")  # text that no template writes, escapes or trims
_SYSTEM, _QUESTION, _ANSWER, _NEXT = (f"zqxj{number}jxqz" for number in range(4))
_TEXTS = ("Where is it?", 'It\'s "here":\n\n  <b>a & b</b>', "{{ Ça }} va? 漢字", "Yes.\nNo.", "1 + 1", "2", "And then")


class NoChatFormat(Exception):
    """Raised when a chat template cannot be expressed as fixed text between messages."""


def end_tokens(tokenizer: Any) -> list[str]:
    """Return the tokens that end a response, starting with the chat template's end-of-turn token."""
    return list(dict.fromkeys(filter(None, (*SpecialTokens.of(tokenizer).closing[:1], tokenizer.eos_token))))


@dataclass(frozen=True)
class Template:
    """Probes the chat template of a Transformers tokenizer."""

    tokenizer: Any

    def chat_format(self) -> ChatFormat:
        """Return a format that reproduces the template's output for every test conversation. Raises NoChatFormat."""
        question = Turn("user", _QUESTION)
        if not self.tokenizer.chat_template:
            raise NoChatFormat("the model has no chat template")
        start, before_answer, after_answer, prompt = self._text_between(
            question, Turn("assistant", _ANSWER), Turn("user", _NEXT)
        )
        try:
            before_system, after_system, _ = self._text_between(Turn("system", _SYSTEM), question)
            has_system = True
        except NoChatFormat:
            if _SYSTEM in self._render_or_empty([Turn("system", _SYSTEM), question]):
                raise
            # Like Ollama and llama.cpp, put the system prompt at the start of the first user message.
            before_system = start
            after_system = "\n\n"
            has_system = False
        for system_is_last in (False, True):
            candidate = ChatFormat(
                start=start,
                before_system=before_system,
                after_system=after_system,
                before_answer=before_answer,
                after_answer=after_answer,
                prompt=prompt,
                system_is_last=system_is_last,
                trims=f"\t{_QUESTION}" not in self._render([Turn("user", f"\t{_QUESTION}\t")]),
            )
            if all(
                candidate.render(conversation) == self._render(conversation)
                for conversation in _conversations(has_system)
            ):
                return candidate
        raise NoChatFormat("the text that its chat template adds depends on the messages or their number")

    def chat_tokens(self, chat_format: ChatFormat | None) -> ChatTokens:
        """Return the metadata that a GGUF file needs to tokenize a chat as it was tokenized in training."""
        ends = end_tokens(self.tokenizer)
        sample = self._sample or "a"
        pieces = self.tokenizer.tokenize(sample)
        return ChatTokens(
            adds_bos=bool(self.bos),
            space_prefix="".join(pieces).count("▁") > sample.count(" ") + sample.count("▁"),
            end_of_turn=self.tokenizer.convert_tokens_to_ids(ends[0]) if ends else None,
            used=frozenset(self.tokenizer.convert_tokens_to_ids([*pieces, *ends])),
            chat_format="" if chat_format is None else msgspec.json.encode(chat_format).decode(),
        )

    def is_servable(self, candidate: ChatFormat) -> bool:
        """Return whether nodes can use the format. Buyers pay for only a limited number of template tokens."""

        def count(text: str) -> int:
            return len(self.tokenizer.tokenize(text))

        framing = (
            max(count(candidate.start), count(candidate.before_system + candidate.after_system))
            + count(candidate.prompt)
            + 1
        )
        turns = count(candidate.before_answer) + count(candidate.after_answer)
        is_small = len(msgspec.json.encode(candidate)) <= CHAT_FORMAT_MAX_BYTES
        return is_small and framing <= FRAMING_TOKENS_MAX and turns <= 2 * TURN_TOKENS_MAX

    @cached_property
    def _sample(self) -> str:
        """A short rendered conversation, or "" if the template fails."""
        try:
            return self._apply([Turn("user", "a"), Turn("assistant", "b"), Turn("user", "c")])
        except NoChatFormat:
            return ""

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

    def _text_between(self, *dialogue: Turn) -> list[str]:
        text = self._render(list(dialogue))
        if _MARK.findall(text) != [turn.text for turn in dialogue]:
            raise NoChatFormat("its chat template drops, repeats or reorders messages")
        return _MARK.split(text)

    def _render(self, dialogue: list[Turn]) -> str:
        return self._apply(dialogue).removeprefix(self.bos)

    def _apply(self, dialogue: list[Turn]) -> str:
        messages = [{"role": turn.role, "content": turn.text} for turn in dialogue]
        try:
            text: str = self.tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True)
        except Exception as error:  # A Jinja template can raise any exception.
            raise NoChatFormat(f"its chat template fails: {cause_of(error)}") from None
        return text

    def _render_or_empty(self, dialogue: list[Turn]) -> str:
        try:
            return self._render(dialogue)
        except NoChatFormat:
            return ""


def _conversations(with_system: bool) -> Iterator[list[Turn]]:
    for count in range(1, len(_TEXTS) + 1, 2):
        turns = [Turn("assistant" if index % 2 else "user", text) for index, text in enumerate(_TEXTS[:count])]
        yield turns
        if with_system:
            yield [Turn("system", 'Be "brief".\nAlways.'), *turns]
