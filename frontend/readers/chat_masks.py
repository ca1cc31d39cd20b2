"""How datasets mark text that is not to be learnt. Each mark is honoured or refused, never passed over."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

_TRAINS = ("weight", "train", "training", "trainable", "learn", "loss", "loss_mask", "step_loss_mask", "loss_scale")
_MASKS = ("masked", "mask")
_SPANS = ("train_detail", "training_detail")
_VERDICTS = ("label", "kto_tag", "desirable")
_LIKE_A_MARK = re.compile(r"(^|_)(train\w*|loss|mask\w*|weights?|learn\w*|ignored?|skip|exclude)(_|$)")
_FLAGS = {"1": True, "1.0": True, "true": True, "0": False, "0.0": False, "false": False}
_WHOLE_MESSAGES = 'put the text into a message of its own, with "weight": 0'
PREFERENCE_FIX = "keep only the good answers, as completion; or give finetune pairs of chosen and rejected answers"
_PROMPTS_KEPT = 100_000


class ConversationError(Exception):
    """A conversation that cannot be trained as it is. `problem` continues "line 7"."""

    def __init__(self, problem: str, fix: str) -> None:
        super().__init__(problem)
        self.problem = problem
        self.fix = fix


def flag_of(value: Any) -> bool | None:
    """True or false, as JSON or a table's cell has it; None for anything else."""
    return _FLAGS.get(str(value).strip().lower())


def check_record_marks(columns: dict[str, Any]) -> None:
    """Refuses marks that apply to a whole record. Raises ConversationError."""
    if any(name == "rejected" or name.startswith(("rejected_response", "rejected_message")) for name in columns):
        raise ConversationError(" is preference data", PREFERENCE_FIX)
    for name in _VERDICTS:
        if str(columns.get(name)).strip().lower() == "false" or (
            name != "label" and flag_of(columns.get(name)) is False
        ):
            raise ConversationError(" is preference data", PREFERENCE_FIX)
    if (weight := columns.pop("weight", 1)) != "" and not flag_of(weight):
        raise ConversationError(" has a weight for the whole conversation", "give its answers a weight of 0 or 1")
    for name in columns.keys() & {*_TRAINS, *_MASKS, *_SPANS}:
        value = columns[name]
        if flag_of(value) is (name in _MASKS) or (value and str(value).lstrip().startswith("[")):
            fix = 'remove the record or the column, or give "weight": 0 to the answers that are not to be learnt'
            raise ConversationError(f" has the column {name}, which is not applied", fix)


def take_weight(message: dict[str, Any], content: Any, where: str) -> bool:
    """Removes the marks of a message, and tells whether it is trained. `content` is as the record has it."""
    is_answer: bool = message["role"] == "assistant"
    own = _take_flag(message, where, is_answer)
    parts = [
        _take_flag({str(key).lower(): one for key, one in part.items() if one is not None}, where, is_answer)
        if isinstance(part, Mapping)
        else None
        for part in (content if isinstance(content, list) and message["role"] != "tool" else ())
    ]
    flags = {own is not False if part is None else part for part in parts} or {own is not False}
    for name in _SPANS:
        if spans := message.pop(name, None):
            flags = _span_flags(spans, len(message["content"] or ""))
            parts.append(True in flags)
    if not is_answer and (own or any(parts)):
        raise ConversationError(f"{where} has the weight 1, and only answers are trained", "remove its weight")
    if is_answer and len(flags) > 1:
        raise ConversationError(f"{where} is marked as learnt only in part, which is not supported", _WHOLE_MESSAGES)
    return is_answer and own is not False and all(flags)


def _take_flag(holder: dict[str, Any], where: str, is_answer: bool) -> bool | None:
    """Whether a message or a part says that it is trained; None if it says nothing."""
    flags = []
    for key in [key for key in (*_TRAINS, *_MASKS) if key in holder]:
        value = holder.pop(key)
        if key in _MASKS and not is_answer:
            continue
        if key == "mask" and not isinstance(value, bool):  # 1 hides a message in some formats, and trains it in others
            raise ConversationError(f"{where} has the mask {value!r:.40}", 'write "weight": 0 or 1 instead')
        if (flag := flag_of(value)) is None:
            raise ConversationError(f"{where} has the {key} {value!r:.40}", f"a {key} is the number 0 or 1")
        flags.append(flag != (key in _MASKS))
    for key, value in holder.items() if is_answer else ():
        if (key not in _SPANS and _LIKE_A_MARK.search(key)) or (key in _VERDICTS and flag_of(value) is False):
            fix = 'remove it; "weight": 0 excludes a message'
            raise ConversationError(f"{where} has the key {key[:40]!r}, which is not applied", fix)
    return all(flags) if flags else None


def _span_flags(spans: Any, length: int) -> set[bool]:
    """Of Axolotl's character spans, which include their last offset. Text outside them is not trained."""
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
    """Tells over a whole dataset whether a `label` of 0 marks bad answers, as in KTO, or is a class number.

    It is one if there are further classes, or if each of the two stands for one answer, to different prompts."""

    def __init__(self) -> None:
        self._first_bad = ""
        self._count = 0
        self._other_classes = False
        self._contradicts = False
        self._answers = dict[bool, int]()
        self._prompts = dict[int, bool]()

    def add(self, label: Any, texts: list[str | None], place: str) -> None:
        """One record, with the texts of its messages."""
        if label in (None, ""):
            return
        if (good := False if str(label) == "-1" else flag_of(label)) is None:
            self._other_classes = True
            return
        self._first_bad, self._count = self._first_bad or ("" if good else place), self._count + 1
        prompt = hash(tuple(texts[:-1]))
        answer = hash(texts[-1])
        self._contradicts |= self._answers.setdefault(good, answer) != answer
        if len(self._prompts) < _PROMPTS_KEPT:
            self._contradicts |= self._prompts.setdefault(prompt, good) != good

    @property
    def first_bad_answer(self) -> str:
        """Its place; empty if the labels mark none."""
        are_classes = self._count > len(set(self._answers.values())) == 2 and not self._contradicts
        return "" if are_classes or self._other_classes else self._first_bad
