"""Finds the token at which inference stops after an answer, and supplies one where a chat template writes none."""

from __future__ import annotations

from functools import cache, cached_property

from .chat_forms import REASONING_KEYS, ChatTranscript, Message
from .chat_rendering import EMPTY_CONVERSATION, MARK, QUESTION, ChatRenderer, Tokens, common_prefix

_FIRST = MARK.format(0)
_SECOND = MARK.format(1)
_ANSWER: Message = {"role": "assistant", "content": _SECOND}
_TOOL_RESULT: Message = {"role": "tool", "tool_call_id": "call00001", "content": "?"}


class StopTokens:
    """Knows the stop tokens of one chat template.

    A stop token is the end-of-text token, or an added token that the template writes at the end of a turn and never
    within one. So gpt-oss's `<|end|>`, which also ends the reasoning, is not a stop token.
    """

    def __init__(self, renderer: ChatRenderer) -> None:
        self._renderer = renderer
        self._eos: int | None = getattr(renderer.tokenizer, "eos_token_id", None)
        unusable = {getattr(renderer.tokenizer, f"{name}_token_id", None) for name in ("unk", "bos")} - {self._eos}
        self._candidates = {token for token, text in renderer.added_tokens.items() if text.strip()} - unusable
        self._is_blank = cache(lambda token: not renderer.tokenizer.decode([token]).strip())

    def final(self, turn: Tokens) -> int | None:
        """Return the stop token with which a turn ends, apart from whitespace, or None."""
        token = self._last_visible(turn)
        return token if token == self._eos or (token in self._candidates and token not in self._inner) else None

    def stops_early(self, turn: Tokens) -> bool:
        """Return whether a turn has more text after a stop token."""
        positions = [
            turn.index(token) for token in (self._eos, self.final(turn)) if token is not None and token in turn
        ]
        rest = turn[min(positions, default=len(turn)) :]
        return not all(token in self._candidates or self._is_blank(token) for token in rest)

    def closed(self, turn: Tokens, conversation: ChatTranscript, index: int) -> Tokens:
        """Return the tokens of an answer so that they end with a stop token, unless the tokenizer has none."""
        message = conversation.messages[index]
        if (token := self.final(turn)) is not None:
            is_own_text = (message["content"] or "").rstrip().endswith(self._renderer.added_tokens.get(token, _FIRST))
            if token in (self._eos, self._usual) or not is_own_text:
                return turn
        suffix_start = len(turn) - common_prefix(turn[::-1], self._suffix[::-1])
        if self._usual is not None and self._usual in turn[suffix_start:]:
            return turn[: turn.index(self._usual, suffix_start) + 1]
        for stop in (self._usual, self._next_header(conversation, message), self._eos):
            if stop is not None:
                return [*turn, stop]
        return turn

    def _next_header(self, conversation: ChatTranscript, message: Message) -> int | None:
        """Return the token that begins the next turn, if nothing else ends an answer, as in GLM's templates."""
        if self._last_visible(self._suffix) is not None:
            return None
        reply = _TOOL_RESULT if "tool_calls" in message else QUESTION
        answer = message if "tool_calls" in message else _ANSWER
        before = self._renderer.probe(conversation, [QUESTION, answer])
        after = self._renderer.probe(conversation, [QUESTION, answer, reply])
        border = before if "tool_calls" in message else _SECOND
        following = self._renderer.bare_tokens(after.partition(border)[2]) if border else []
        return self.final(following[::-1])

    def _last_visible(self, tokens: Tokens) -> int | None:
        return next((token for token in reversed(tokens) if not self._is_blank(token)), None)

    @cached_property
    def _suffix(self) -> Tokens:
        """The tokens that the template writes after the text of the last answer."""
        text = self._renderer.probe(EMPTY_CONVERSATION, [QUESTION, _ANSWER])
        return self._renderer.bare_tokens(text.partition(_SECOND)[2])

    @cached_property
    def _usual(self) -> int | None:
        """The stop token that the template writes after an ordinary answer."""
        if self._eos in self._suffix:
            return self._eos
        usual = None
        for token in self._suffix:
            if token in self._candidates:
                usual = token
            elif usual is not None and not self._is_blank(token):  # The header of another turn has begun.
                return next(token for token in self._suffix if token in self._candidates)
        return usual

    @cached_property
    def _inner(self) -> set[int | None]:
        """The tokens that the template writes between reasoning and answer, or between two tool calls."""
        answers = [_ANSWER | dict.fromkeys(REASONING_KEYS, _FIRST)]
        for arguments in (dict[str, str](), "{}"):
            functions = [{"name": name, "arguments": arguments} for name in (_FIRST, _SECOND)]
            calls = [{"id": "call00001", "type": "function", "function": function} for function in functions]
            answers += [{"role": "assistant", "content": content, "tool_calls": calls} for content in ("", None)]
        tokens: set[int | None] = set()
        for answer in answers:
            text = self._renderer.probe(EMPTY_CONVERSATION, [QUESTION, answer])
            tokens.update(self._renderer.bare_tokens(text.partition(_FIRST)[2].rpartition(_SECOND)[0]))
        return tokens - {self._usual}
