"""Interprets the flags that datasets use to exclude text from the loss.

A flag is applied or rejected, never ignored.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_TRAIN_KEYS = ("weight", "train", "training", "trainable", "learn", "loss", "loss_mask", "step_loss_mask", "loss_scale")
_MASK_KEYS = ("masked", "mask")
_SPAN_KEYS = ("train_detail", "training_detail")
PREFERENCE_KEYS = ("label", "kto_tag", "desirable")
_FLAG_LIKE_KEY = re.compile(r"(^|_)(train\w*|loss|mask\w*|weights?|learn\w*|ignored?|skip|exclude)(_|$)")
_FLAGS = {"1": True, "1.0": True, "true": True, "0": False, "0.0": False, "false": False}
_WHOLE_MESSAGES = 'put the text into a message of its own, with "weight": 0'
PREFERENCE_FIX = "keep only the good answers, as completion; or give finetune pairs of chosen and rejected answers"
_TRACKED_PROMPTS_MAX = 100_000


class ConversationError(Exception):
    """Raised for a conversation that cannot be trained on. `problem` is appended to a location such as "line 7"."""

    def __init__(self, problem: str, fix: str) -> None:
        super().__init__(problem)
        self.problem = problem
        self.fix = fix


def flag_of(value: Any) -> bool | None:
    """Parse a boolean from a JSON value or a table cell. Returns None for any other value."""
    return _FLAGS.get(str(value).strip().lower())


def check_record_marks(columns: dict[str, Any]) -> None:
    """Raise ConversationError for a loss mask or preference label that applies to a whole record."""
    if any(name == "rejected" or name.startswith(("rejected_response", "rejected_message")) for name in columns):
        raise ConversationError(" is preference data", PREFERENCE_FIX)
    for name in PREFERENCE_KEYS:
        if str(columns.get(name)).strip().lower() == "false" or (
            name != "label" and flag_of(columns.get(name)) is False
        ):
            raise ConversationError(" is preference data", PREFERENCE_FIX)
    if (weight := columns.pop("weight", 1)) != "" and not flag_of(weight):
        raise ConversationError(" has a weight for the whole conversation", "give its answers a weight of 0 or 1")
    for name in columns.keys() & {*_TRAIN_KEYS, *_MASK_KEYS, *_SPAN_KEYS}:
        value = columns[name]
        if flag_of(value) is (name in _MASK_KEYS) or (value and str(value).lstrip().startswith("[")):
            fix = 'remove the record or the column, or give "weight": 0 to the answers that are not to be learnt'
            raise ConversationError(f" has the column {name}, which is not applied", fix)


def take_weight(message: dict[str, Any], content: Any, location: str) -> bool:
    """Remove a message's loss flags, and return whether it is trained. `content` is its original content."""
    is_answer: bool = message["role"] == "assistant"
    message_flag = _take_flag(message, location, is_answer)
    part_flags = [
        _take_flag({str(key).lower(): item for key, item in part.items() if item is not None}, location, is_answer)
        if isinstance(part, Mapping)
        else None
        for part in (content if isinstance(content, list) and message["role"] != "tool" else ())
    ]
    flags = {message_flag is not False if part is None else part for part in part_flags} or {message_flag is not False}
    for name in _SPAN_KEYS:
        if spans := message.pop(name, None):
            flags = _span_flags(spans, len(message["content"] or ""))
            part_flags.append(True in flags)
    if not is_answer and (message_flag or any(part_flags)):
        raise ConversationError(f"{location} has the weight 1, and only answers are trained", "remove its weight")
    if is_answer and len(flags) > 1:
        raise ConversationError(f"{location} is marked as learnt only in part, which is not supported", _WHOLE_MESSAGES)
    return is_answer and message_flag is not False and all(flags)


def _take_flag(fields: dict[str, Any], location: str, is_answer: bool) -> bool | None:
    """Remove the loss flags of a message or content part. Return whether it is trained, or None if unspecified."""
    flags = []
    for key in [key for key in (*_TRAIN_KEYS, *_MASK_KEYS) if key in fields]:
        value = fields.pop(key)
        if key in _MASK_KEYS and not is_answer:
            continue
        if key == "mask" and not isinstance(value, bool):  # 1 hides a message in some formats, and trains it in others
            raise ConversationError(f"{location} has the mask {value!r:.40}", 'write "weight": 0 or 1 instead')
        if (flag := flag_of(value)) is None:
            raise ConversationError(f"{location} has the {key} {value!r:.40}", f"a {key} is the number 0 or 1")
        flags.append(flag != (key in _MASK_KEYS))
    for key, value in fields.items() if is_answer else ():
        if (key not in _SPAN_KEYS and _FLAG_LIKE_KEY.search(key)) or (
            key in PREFERENCE_KEYS and flag_of(value) is False
        ):
            fix = 'remove it; "weight": 0 excludes a message'
            raise ConversationError(f"{location} has the key {key[:40]!r}, which is not applied", fix)
    return all(flags) if flags else None


def _span_flags(spans: Any, length: int) -> set[bool]:
    """Return the train flags in Axolotl's character spans.

    End offsets are inclusive, and text outside all spans is not trained.
    """
    if not isinstance(spans, list) or not all(isinstance(span, Mapping) for span in spans):
        return {True, False}
    flags = {flag_of(span.get("train")) is not False for span in spans}
    covered = 0
    for span in spans:
        begin = span.get("begin_offset")
        end = span.get("end_offset")
        if isinstance(begin, int) and isinstance(end, int) and begin <= covered:
            covered = max(covered, end + 1)
    return flags if covered >= length else flags | {False}


class LabelColumn:
    """Decides, over a whole dataset, whether a `label` of 0 marks a bad answer (as in KTO) or is a class index.

    It is a class index if there are more than two labels, or if each label always has the same answer and no prompt has
    both.
    """

    def __init__(self) -> None:
        self._first_bad = ""
        self._count = 0
        self._other_classes = False
        self._contradicts = False
        self._answers = dict[bool, int]()
        self._prompts = dict[int, bool]()

    def add(self, label: Any, texts: list[str | None], place: str) -> None:
        """Add one record's label and the texts of its messages."""
        if label in (None, ""):
            return
        is_good = False if str(label) == "-1" else flag_of(label)
        if is_good is None:
            self._other_classes = True
            return
        if not is_good and not self._first_bad:
            self._first_bad = place
        self._count += 1
        prompt = hash(tuple(texts[:-1]))
        answer = hash(texts[-1])
        self._contradicts |= self._answers.setdefault(is_good, answer) != answer
        if len(self._prompts) < _TRACKED_PROMPTS_MAX:
            self._contradicts |= self._prompts.setdefault(prompt, is_good) != is_good

    @property
    def first_bad_answer(self) -> str:
        """The location of the first answer labelled as bad, or "" if there is none."""
        are_classes = self._count > len(set(self._answers.values())) == 2 and not self._contradicts
        return "" if are_classes or self._other_classes else self._first_bad
