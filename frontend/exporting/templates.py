"""What a tokenizer's Jinja chat template does, found by running it: its fixed texts and its special tokens."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import msgspec

from ...executor.limits import CHAT_FORMAT_MAX_BYTES
from ...executor.models.hub.vocabulary import ChatTokens
from ...executor.text.chat_format import ChatFormat
from ...protocol.causes import cause_of
from ...protocol.inference import Turn
from ...protocol.limits.compute import FRAMING_TOKENS_MAX, TURN_TOKENS_MAX
from ..readers.special_tokens import SpecialTokens

_MARK = re.compile(r"zqxj\djxqz")  # text that no template writes, escapes or trims
_SYSTEM, _QUESTION, _ANSWER, _NEXT = (f"zqxj{number}jxqz" for number in range(4))
_TEXTS = ("Where is it?", 'It\'s "here":\n\n  <b>a & b</b>', "{{ Ça }} va? 漢字", "Yes.\nNo.", "1 + 1", "2", "And then")


class NoChatFormat(Exception):
    """The template does more than to put fixed texts between messages."""


def end_tokens(tokenizer: Any) -> list[str]:
    """The tokens that end an answer; that of the chat template comes first."""
    return list(dict.fromkeys(filter(None, (*SpecialTokens.of(tokenizer).closing[:1], tokenizer.eos_token))))


@dataclass(frozen=True)
class Template:
    """The chat template of a tokenizer of transformers."""

    tokenizer: Any

    def chat_format(self) -> ChatFormat:
        """A format that gives the template's text for every test conversation. Raises NoChatFormat."""
        question = Turn("user", _QUESTION)
        if not self.tokenizer.chat_template:
            raise NoChatFormat("the model has no chat template")
        start, before_answer, after_answer, prompt = self._between(
            question, Turn("assistant", _ANSWER), Turn("user", _NEXT)
        )
        try:
            before_system, after_system, _ = self._between(Turn("system", _SYSTEM), question)
            has_system = True
        except NoChatFormat:
            if _SYSTEM in self._rendered_or_empty([Turn("system", _SYSTEM), question]):
                raise
            before_system, after_system, has_system = start, "\n\n", False  # what Ollama and llama.cpp do then
        for system_is_last in (False, True):
            found = ChatFormat(
                start=start,
                before_system=before_system,
                after_system=after_system,
                before_answer=before_answer,
                after_answer=after_answer,
                prompt=prompt,
                system_is_last=system_is_last,
                trims=f"\t{_QUESTION}" not in self._rendered([Turn("user", f"\t{_QUESTION}\t")]),
            )
            if all(found.render(one) == self._rendered(one) for one in _conversations(has_system)):
                return found
        raise NoChatFormat("the text that its chat template adds depends on the messages or their number")

    def chat_tokens(self, chat_format: ChatFormat | None) -> ChatTokens:
        """What a GGUF file needs to tokenize a chat as training did."""
        ends = end_tokens(self.tokenizer)
        whole = self._sample or "a"
        pieces = self.tokenizer.tokenize(whole)
        return ChatTokens(
            adds_bos=bool(self._bos),
            space_prefix="".join(pieces).count("▁") > whole.count(" ") + whole.count("▁"),
            end_of_turn=self.tokenizer.convert_tokens_to_ids(ends[0]) if ends else None,
            used=frozenset(self.tokenizer.convert_tokens_to_ids([*pieces, *ends])),
            chat_format="" if chat_format is None else msgspec.json.encode(chat_format).decode(),
        )

    def is_servable(self, found: ChatFormat) -> bool:
        """Whether a node can apply the format: buyers pay for a limited number of a template's tokens."""

        def count(text: str) -> int:
            return len(self.tokenizer.tokenize(text))

        framing = max(count(found.start), count(found.before_system + found.after_system)) + count(found.prompt) + 1
        turns = count(found.before_answer) + count(found.after_answer)
        small = len(msgspec.json.encode(found)) <= CHAT_FORMAT_MAX_BYTES
        return small and framing <= FRAMING_TOKENS_MAX and turns <= 2 * TURN_TOKENS_MAX

    @cached_property
    def _sample(self) -> str:
        """A short conversation as the template writes it; empty if it cannot."""
        try:
            return self._apply([Turn("user", "a"), Turn("assistant", "b"), Turn("user", "c")])
        except NoChatFormat:
            return ""

    @cached_property
    def _bos(self) -> str:
        """The token that llama.cpp is to put before every text. SmolLM2's BOS token is none: it begins each turn."""
        bos: str = self.tokenizer.bos_token or ""
        is_added = self.tokenizer("a")["input_ids"][0] == self.tokenizer.bos_token_id
        if not self._sample:
            return bos if is_added else ""
        return bos if self._sample.startswith(bos) and (is_added or self._sample.count(bos) == 1) else ""

    def _between(self, *dialogue: Turn) -> list[str]:
        text = self._rendered(list(dialogue))
        if _MARK.findall(text) != [turn.text for turn in dialogue]:
            raise NoChatFormat("its chat template drops, repeats or reorders messages")
        return _MARK.split(text)

    def _rendered(self, dialogue: list[Turn]) -> str:
        return self._apply(dialogue).removeprefix(self._bos)

    def _apply(self, dialogue: list[Turn]) -> str:
        messages = [{"role": turn.role, "content": turn.text} for turn in dialogue]
        try:
            text: str = self.tokenizer.apply_chat_template(messages, tokenize=False, add_generation_prompt=True)
        except Exception as error:  # a template is a program
            raise NoChatFormat(f"its chat template fails: {cause_of(error)}") from None
        return text

    def _rendered_or_empty(self, dialogue: list[Turn]) -> str:
        try:
            return self._rendered(dialogue)
        except NoChatFormat:
            return ""


def _conversations(with_system: bool) -> Iterator[list[Turn]]:
    for count in range(1, len(_TEXTS) + 1, 2):
        turns = [Turn("assistant" if index % 2 else "user", text) for index, text in enumerate(_TEXTS[:count])]
        yield turns
        if with_system:
            yield [Turn("system", 'Be "brief".\nAlways.'), *turns]
