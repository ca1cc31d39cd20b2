"""Defines a prompt with its expected answer, tells whether it was trained on, and draws a sample of them."""

from __future__ import annotations

import hashlib
import heapq
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

CASES_DEFAULT = 200  # The 95 % confidence interval of an accuracy is then at most 7 points to either side.
TRAINED_DOCUMENT = "trained_keys"  # the name of `TrainedPrompts.keys` in a run's record
CLASSES_DOCUMENT = "classes"  # that of `TrainedPrompts.classes`
KEY_BYTES = 7
LABEL_WORDS_MAX = 4  # A longer answer is not the name of a class.


class AnswerKey(NamedTuple):
    """The hashes that identify an answer. They ignore case, spacing and reasoning."""

    prompt: int  # of all messages before the answer
    exchange: int  # of the answer and the message before it
    question: int  # of that message alone
    is_short: bool = False  # whether the answer may be the name of a class


@dataclass(frozen=True, slots=True)
class EvalCase:
    """A record's last answer, and the role and text of each message before it."""

    place: str
    messages: tuple[tuple[str, str], ...]
    expected: str
    reasoning_bytes: int = 0  # the size of the reasoning before the expected answer

    @property
    def answer_key(self) -> AnswerKey:
        return answer_keys([*self.messages, ("assistant", self.expected)])[len(self.messages)]

    @property
    def key(self) -> int:
        """A hash that is equal for prompts that differ only in case and spacing."""
        return self.answer_key.prompt

    @property
    def has_system(self) -> bool:
        return self.messages[0][0] == "system"

    def with_system(self, system: str) -> EvalCase:
        """Return the case with this system message, unless it is empty or the case has its own."""
        if not system or self.has_system:
            return self
        return replace(self, messages=(("system", system), *self.messages))


@dataclass(frozen=True, slots=True)
class TrainedPrompts:
    """What is known about the data of a fine-tuning. Without `keys`, only its file can be recognized."""

    keys: bytes | None = None  # sorted, with KEY_BYTES each
    data_hash: str = ""
    holds_out_tenth: bool = False  # whether `hold_out` chose the validation set, by its default share
    has_unknown_start: bool = False  # whether it continues an adapter whose prompts are not among the keys
    columns: tuple[str, ...] = ()  # the setting of that name
    system: str = ""  # the setting of that name, which is no part of the keys
    classes: tuple[str, ...] = ()  # its answers, if they are a few classes

    def has(self, case: EvalCase, system: str = "") -> bool:
        """Return whether the keys have a case's prompt, or its answer to the same last message.

        A system message may be a setting on one side and a part of the rows on the other. `system` is the case's.
        """
        keys = self.keys or b""
        forms = {case, case.with_system(system)}
        if case.messages[0] == ("system", self.system):
            forms.add(replace(case, messages=case.messages[1:]))

        def key_at(index: int) -> int:
            return int.from_bytes(keys[index * KEY_BYTES : (index + 1) * KEY_BYTES])

        indices = range(len(keys) // KEY_BYTES)
        case_keys = (key for form in forms for key in form.answer_key[:2])
        return any(key_at(bisect_left(indices, key, key=key_at)) == key for key in case_keys)


class CaseDraw(NamedTuple):
    """The cases of an evaluation, and notes on what is left out."""

    cases: list[EvalCase]
    notes: list[str]
    is_trained_on: bool = False  # True if the source had only prompts that were trained on.
    classes: tuple[str, ...] = ()  # those of the whole source and of the training data, if the answers are classes


@dataclass(slots=True)
class CaseSample:
    """Keeps the `limit` distinct prompts with the lowest keys: a random sample that the rows' order does not change."""

    limit: int = CASES_DEFAULT
    _cases: dict[int, EvalCase] = field(default_factory=dict)
    _negated_keys: list[int] = field(default_factory=list)  # a heap

    def add(self, case: EvalCase) -> None:
        if (key := case.key) not in self._cases:
            self._cases[key] = case
            heapq.heappush(self._negated_keys, -key)
            if len(self._cases) > self.limit:
                del self._cases[-heapq.heappop(self._negated_keys)]

    def cases(self) -> list[EvalCase]:
        return [self._cases[key] for key in sorted(self._cases)]


def answer_keys(messages: Sequence[tuple[str, str]]) -> dict[int, AnswerKey]:
    """Return the key of each of the assistant's messages by its index. A message is a role and a text."""
    keys = {}
    history = hashlib.sha256()
    question = b""
    for index, (role, text) in enumerate(messages):
        content = normalized(without_reasoning(text) if role == "assistant" else text).encode(errors="replace")
        if role == "assistant":
            exchange = hash_key(question + b"\0" + content)
            is_short = content.count(b" ") < LABEL_WORDS_MAX
            prompt = int.from_bytes(history.digest()[:KEY_BYTES])
            keys[index] = AnswerKey(prompt, exchange, hash_key(question), is_short)
        history.update(b"\n" + content if index else content)
        question = content
    return keys


def without_reasoning(answer: str) -> str:
    """Return what follows an answer's reasoning, which is nothing if that does not end."""
    text = answer.rpartition("</think>")[2]
    return "" if text.lstrip().startswith("<think>") else text


def normalized(text: str) -> str:
    return " ".join(text.casefold().split())


def hash_key(content: bytes) -> int:
    return int.from_bytes(hashlib.sha256(content).digest()[:KEY_BYTES])
