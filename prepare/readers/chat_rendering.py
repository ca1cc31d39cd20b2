"""Turns messages into text and tokens with a tokenizer's own `apply_chat_template`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from typing import Any

from ...common.hints import extra_command
from ...protocol.causes import cause_of
from .chat_forms import ChatTranscript, ConversationError, Message
from .prefix_tokens import PrefixTokenizer, can_reuse_prefixes, tokenizes_rendered_text

Tokens = list[int]
MARK = "zqxj{}jxqz"  # No template writes, escapes or trims this text.
QUESTION: Message = {"role": "user", "content": "?"}
PROBE_ANSWERS: tuple[Message, ...] = ({"role": "assistant", "content": "a"}, {"role": "assistant", "content": "7"})
EMPTY_CONVERSATION = ChatTranscript([], [], [], {}, False)


class ChatRenderer:
    """Renders messages with the tools and template arguments of a conversation. Raises ConversationError."""

    def __init__(self, tokenizer: Any) -> None:
        self.tokenizer = tokenizer
        self.works_on_text = tokenizes_rendered_text(tokenizer)
        self.added_tokens = {
            number: str(token) for number, token in getattr(tokenizer, "added_tokens_decoder", {}).items()
        }
        self._prefixes = PrefixTokenizer(tokenizer) if can_reuse_prefixes(tokenizer) else None
        self._whole: tuple[ChatTranscript, str] | None = None
        self._expected = dict[str, tuple[str, Any]]()  # The text and the encoding of conversations that will come.

    @property
    def can_tokenize_ahead(self) -> bool:
        return self._prefixes is not None

    def tokenize_ahead(self, rendered: list[tuple[ChatTranscript, str]], executor: Executor) -> Callable[[], None]:
        """Start to tokenize conversations' texts. After a call of the returned function, `begin` finds them done."""
        assert self._prefixes is not None
        encodings = executor.submit(self._prefixes.encodings_of, [text for _, text in rendered])

        def use_tokens() -> None:
            self._expected = {}
            if encodings.exception() is None:  # Otherwise the text that is to blame raises it again in its turn.
                for (conversation, text), encoding in zip(rendered, encodings.result(), strict=True):
                    self._expected[repr(conversation)] = text, encoding

        return use_tokens

    def begin(self, conversation: ChatTranscript) -> None:
        """Tokenize a whole conversation, which makes `tokens` fast for its prefixes."""
        if self._prefixes is None:
            return
        # The key is a text, because equal dicts may order their keys differently, which a template shows.
        text, encoding = self._expected.get(repr(conversation)) or (
            self.text(conversation, conversation.messages),
            None,
        )
        self._whole = conversation, text
        self._prefixes.set_conversation(text, encoding)

    def text(self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool = False) -> Any:
        """Return the text of `messages`, followed by the generation prompt if `prompted` is set."""
        if self._whole and self._whole[0] is conversation and not prompted and messages == conversation.messages:
            return self._whole[1]
        return self._apply(conversation, messages, prompted=prompted, tokenize=False)

    def probe(self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool = False) -> str:
        """Return the text of made-up messages, or "" if the template rejects them."""
        try:
            return str(self.text(conversation, messages, prompted=prompted))
        except ConversationError:
            return ""

    def tokens(self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool = False) -> Tokens:
        """Return the tokens of `messages`, followed by the generation prompt if `prompted` is set."""
        if self._prefixes is not None:
            return self._prefixes.encode(self.text(conversation, messages, prompted=prompted))
        return list(map(int, self._apply(conversation, messages, prompted=prompted, tokenize=True)))

    def bare_tokens(self, text: str) -> Tokens:
        """Return the tokens of a text, without the begin and end tokens that the tokenizer could add."""
        return list(self.tokenizer(text, add_special_tokens=False)["input_ids"])

    def encode(self, text: str) -> Tokens:
        """Return the bare tokens of a text, quickly if it begins like the current conversation."""
        return self.bare_tokens(text) if self._prefixes is None else self._prefixes.encode(text)

    def continued(self, prompt: Tokens, prompt_text: str, answer: str) -> Tokens:
        """Tokenize a prompt and its answer so that, if possible, no token spans the border between them."""
        merged = self.encode(prompt_text + answer)
        if merged[: len(prompt)] == prompt:
            return merged
        expected_text = self.tokenizer.decode(merged)
        # Some tokenizers put a space before every text. They put it before the anchor instead, which is then removed.
        for anchor in ("", "\n", "0"):
            tokens = prompt + self.bare_tokens(anchor + answer)[len(self.bare_tokens(anchor)) :]
            if self.tokenizer.decode(tokens) == expected_text:
                return tokens
        return merged

    def _apply(self, conversation: ChatTranscript, messages: list[Message], *, prompted: bool, tokenize: bool) -> Any:
        arguments = conversation.template_arguments | ({"tools": conversation.tools} if conversation.tools else {})
        try:
            return self.tokenizer.apply_chat_template(
                messages, add_generation_prompt=prompted, tokenize=tokenize, return_dict=False, **arguments
            )
        except ImportError as error:
            raise ConversationError(f": {error}", extra_command("finetune")) from None
        except Exception as error:  # A template is a program, and may raise anything.
            fix = "change the conversation, or use a model or a chat template that supports it"
            raise ConversationError(f": the chat template rejects it: {cause_of(error)}", fix) from None


def common_prefix(first: Sequence[object], second: Sequence[object]) -> int:
    """Return the number of tokens or characters with which both sequences begin."""
    length = min(len(first), len(second))
    if first[:length] == second[:length]:
        return length
    return next(position for position in range(length) if first[position] != second[position])
