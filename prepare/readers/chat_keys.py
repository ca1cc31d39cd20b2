"""Collects the keys and the classes of a source's answers while it is tokenized."""

from __future__ import annotations

import json
from array import array
from collections.abc import Sequence

import numpy as np

from ..datasets.answer_classes import ClassCounter
from ..datasets.answer_keys import ANSWER, NOT_TRAINED, AnswerKeys
from ..datasets.eval_cases import AnswerKey, answer_keys, hash_key, normalized, without_reasoning
from .chat_examples import Examples
from .chat_forms import ChatTranscript, Message


class KeyCollector:
    """Builds `AnswerKeys` from the examples of each record in turn."""

    def __init__(self) -> None:
        self._answers = array("q")
        self._last_prompts = array("q")
        self.class_counter = ClassCounter()

    def add(self, examples: Examples, content: str | Sequence[ChatTranscript], *, is_document: bool) -> None:
        """Add a record whose content is a text, a conversation, or the two of a preference pair."""
        if isinstance(content, str):
            self._add_text(examples, content, is_document)
        elif examples:
            self._add_conversations(examples, content)
            if answer := without_reasoning(content[0].messages[content[0].answers[-1]]["content"] or "").strip():
                self.class_counter.add(answer)

    def result(self) -> AnswerKeys:
        return AnswerKeys(np.frombuffer(self._answers, ANSWER), np.array(self._last_prompts))

    def _add_text(self, examples: Examples, text: str, is_document: bool) -> None:
        """Count each window as an answer. Only the windows of a document may end up on different sides of a split."""
        text_key = hash_key(normalized(text).encode())
        windows = [hash_key(np.array(example[0].tokens, np.int32).tobytes()) for example in examples]
        for number, window in enumerate(windows):
            self._add_answer(0, AnswerKey(window, text_key ^ number, text_key ^ number))
            self._last_prompts.append(window if is_document else windows[0])

    def _add_conversations(self, examples: Examples, conversations: Sequence[ChatTranscript]) -> None:
        keys = [_keys_by_message(conversation) for conversation in conversations]
        for conversation, message_keys in zip(conversations, keys, strict=True):
            for index in message_keys.keys() - conversation.answers:  # The model reads these in training.
                self._add_answer(NOT_TRAINED, message_keys[index])
        for example in examples:
            for sequence, conversation, message_keys in zip(example, conversations, keys, strict=True):
                for span, index in enumerate(sequence.answers or conversation.answers):
                    self._add_answer(span, message_keys[index])
            self._last_prompts.append(keys[0][conversations[0].answers[-1]].prompt)

    def _add_answer(self, span: int, key: AnswerKey) -> None:
        self._answers.extend((len(self._last_prompts), span, *key))


def _keys_by_message(conversation: ChatTranscript) -> dict[int, AnswerKey]:
    messages = conversation.messages[: conversation.answers[-1] + 1]
    return answer_keys([(message["role"], _text_of(message)) for message in messages])


def _text_of(message: Message) -> str:
    calls = (json.dumps(call["function"], default=str) for call in message.get("tool_calls", ()))
    return " ".join([message["content"] or "", *calls])
