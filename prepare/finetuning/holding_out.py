"""Chooses a validation set none of whose answers is trained on.

Records that share an answer, such as the turns of one chat, form a group that stays on one side. A group's size is
limited, since thousands of chats may open with the same greeting. An answer that is then still on both sides loses its
labels in the validation set.

A run that continues an adapter also treats as trained on whatever that adapter has learnt, which is `learnt` here.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from ...executor.data.columns import check_validation_fraction
from ...protocol.errors import LocalError
from ..datasets.answer_keys import (
    NOT_TRAINED,
    AnswerKeys,
    Flags,
    Numbers,
    distinct_counts,
    distinct_pairs,
    stock_exchanges,
)
from ..datasets.eval_cases import CASES_DEFAULT, CaseSample, EvalCase, TrainedPrompts
from ..datasets.token_examples import TokenExamples
from ..readers.chat_forms import ConversationError
from ..readers.record import ChatRecord
from ..readers.row_rules import RowRules
from ..spec.finetune import HOLD_OUT_PROMPTS_MIN
from .eval_data import case_of

_GROUP_PROMPTS_MAX = 32
_CANDIDATE_CASES_MAX = 5_000


@dataclass(frozen=True, slots=True)
class Split:
    """The two sets, a sample of the validation set as text, and a note for the user."""

    train: TokenExamples
    validation: TokenExamples | None
    cases: list[EvalCase]
    note: str


class PromptIndex:
    """Samples the prompts of one source as text while it is tokenized. `add` gets the record of each example."""

    def __init__(self, rules: RowRules) -> None:
        self._rules = rules
        self._last_record: ChatRecord | None = None
        self.sample = CaseSample(_CANDIDATE_CASES_MAX)
        self.validation_sample = CaseSample(_CANDIDATE_CASES_MAX)  # of the source's own validation split

    def add(self, record: ChatRecord) -> None:
        if record is self._last_record:  # A long text has thousands of examples.
            return
        self._last_record = record
        try:
            case = case_of(record, self._rules)
        except ConversationError:  # Texts, preference pairs and tool calls cannot be evaluated.
            return
        self.sample.add(case)
        if record.validation:
            self.validation_sample.add(case)


def hold_out(examples: TokenExamples, index: PromptIndex, fraction: float | None, learnt: bytes = b"") -> Split:
    """Split off the source's own validation set, or else `fraction` of its prompts, or by default a tenth."""
    if examples.held_out:
        train, validation = examples.split(examples.held_out / examples.rows)
        assert validation is not None
        return _with_cases(_without_shared(train, validation), index.validation_sample)
    return _with_cases(_split_prompts(examples, fraction, learnt), index.sample)


def keep_apart(
    examples: TokenExamples, index: PromptIndex, validation: TokenExamples, validation_index: PromptIndex
) -> Split:
    """Leave the prompts of a separate validation set out of the training."""
    return _with_cases(_without_shared(examples.split(0)[0], validation), validation_index.sample)


def split_fraction(examples: TokenExamples, fraction: float, learnt: bytes = b"") -> Split:
    """Split as the source does or at random, unless that puts an answer on both sides. `hold_out` replaces this."""
    train, validation = examples.split(fraction)
    if validation is None or not (overlap_note(train, validation) or len(_learnt_answers(validation, learnt))):
        return Split(train, validation, [], "")
    return _without_shared(train, validation) if examples.held_out else _split_prompts(examples, fraction, learnt)


def without_learnt(split: Split, learnt: bytes, *, is_required: bool) -> Split:
    """Leave out of a validation set what was learnt. Raises LocalError if none is left of one that `is_required`."""
    if split.validation is None or not len(answers := _learnt_answers(split.validation, learnt)):
        return split
    validation = split.validation.without_answers(answers)
    if not validation.rows and is_required:
        fix = "give a validation file with other prompts, or 0 to train without one"
        raise LocalError("has only prompts that the starting adapter has learnt", field="validation", fix=fix)
    remark = f"the validation loss leaves out {len(answers):,} answers that the starting adapter has learnt"
    cases = [case for case in split.cases if not TrainedPrompts(learnt).has(case)]
    return Split(
        split.train, validation if validation.rows else None, cases, "; ".join(filter(None, [split.note, remark]))
    )


def overlap_note(train: TokenExamples, validation: TokenExamples | None) -> str:
    """Return a sentence if the validation set has answers that are trained on."""
    if validation is None or train.keys is None or validation.keys is None:
        return ""
    count = len(np.unique(_shared_answers(train, validation)["example"]))
    return (
        f"{count:,} of {validation.rows:,} validation examples have an answer that is also trained on, so the "
        "validation loss looks better than it would on new data"
        if count
        else ""
    )


def _split_prompts(examples: TokenExamples, fraction: float | None, learnt: bytes) -> Split:
    prompts, prompt_of_example = np.unique(_keys_of(examples).last_prompts, return_inverse=True)
    if fraction is None and len(prompts) < HOLD_OUT_PROMPTS_MIN:
        note = f"nothing is held out, since the data has fewer than {HOLD_OUT_PROMPTS_MIN} distinct prompts"
        return Split(examples, None, [], f"{note}: all of it is learnt, unless you give a validation share such as 0.2")
    check_validation_fraction(fraction or 0)
    count = min(len(prompts) // 10, CASES_DEFAULT) if fraction is None else int(len(prompts) * fraction)
    is_held_out = _choose_prompts(_keys_of(examples), prompt_of_example, count, learnt)[prompt_of_example]
    train = examples.take(np.flatnonzero(~is_held_out))
    validation, remark = _without_trained_answers(train, examples.take(np.flatnonzero(is_held_out)))
    if not validation.rows:
        note = "too few prompts differ to keep those of the validation set out of the training"
        if _keys_of(examples).are_among(learnt).all():
            note = "nothing is held out, since the starting adapter has learnt every prompt"
        return Split(*examples.split(fraction or 0), [], note)
    note = f"{is_held_out.sum():,} of {examples.rows:,} examples are held out"
    return Split(
        train, validation, [], f"{note}; {remark}" if remark else f"{note}, and none of their prompts is trained on"
    )


def _choose_prompts(table: AnswerKeys, prompt_of_example: Numbers, count: int, learnt: bytes) -> Flags:
    """Choose whole groups with up to `count` prompts in all. Prompts are numbered in the random order of their keys."""
    keys = table.keys(stock_exchanges(table))
    prompt_of_answer = prompt_of_example[table.answers["example"]]
    groups, crossing_keys = _link(keys.ravel(), prompt_of_answer.repeat(2), min(count, _GROUP_PROMPTS_MAX))
    is_own_answer = (table.answers["span"] != NOT_TRAINED) & ~np.isin(keys, crossing_keys).any(axis=1)
    candidates = np.unique(groups[prompt_of_answer[is_own_answer & ~table.are_among(learnt)]])
    return np.isin(groups, candidates[np.bincount(groups)[candidates].cumsum() <= count])


def _link(keys: Numbers, prompts: Numbers, size_max: int) -> tuple[Numbers, list[int]]:
    """Join the prompts that share a key, rare keys first, unless their group would exceed `size_max`.

    Returns the lowest prompt in the group of each prompt, and the keys that remain in several groups.
    """
    keys, prompts = distinct_pairs(keys, prompts)
    _, starts, counts = np.unique(keys, return_index=True, return_counts=True)
    groups = np.arange(prompts.max() + 1)
    members = dict[int, list[int]]()
    crossing_keys = []
    order = np.argsort(counts, kind="stable")
    for index in order[counts[order] > 1].tolist():
        start = starts[index]
        linked_groups = set(groups[prompts[start : start + counts[index]]].tolist())
        joined = [prompt for group in linked_groups for prompt in members.get(group, [group])]
        if len(joined) > size_max:
            crossing_keys.append(int(keys[start]))
        else:
            members[min(joined)] = joined
            groups[joined] = min(joined)
    return groups, crossing_keys


def _without_shared(train: TokenExamples, validation: TokenExamples) -> Split:
    """Drop the training records that share an answer with a given validation set, unless many records have it."""
    table = _keys_of(train)
    stock = stock_exchanges(table, _keys_of(validation))
    keys = table.keys(stock).ravel()
    prompts = table.last_prompts[table.answers["example"]].repeat(2)
    distinct_keys, counts = distinct_counts(keys, prompts)
    rare_keys = distinct_keys[counts <= np.clip(len(np.unique(prompts)) // 10, 1, _GROUP_PROMPTS_MAX)]
    is_shared_key = np.isin(keys, np.intersect1d(rare_keys, _keys_of(validation).keys(stock)))
    is_shared = np.isin(table.last_prompts, prompts[is_shared_key])
    if is_shared.all():
        return Split(train, validation, [], "the validation set has every training prompt, so it is no fair test")
    remaining = train.take(np.flatnonzero(~is_shared))
    unseen, remark = _without_trained_answers(remaining, validation)
    if not unseen.rows:
        return Split(train, validation, [], "every answer of the validation set is trained on, so it is no fair test")
    counted = f"{is_shared.sum():,} of {train.rows:,} training examples"
    note = f"{counted} are left out, since the validation set has their prompts" if is_shared.any() else ""
    return Split(remaining, unseen, [], "; ".join(filter(None, [note, remark])))


def _without_trained_answers(train: TokenExamples, validation: TokenExamples) -> tuple[TokenExamples, str]:
    """Remove the labels of the validation answers that are trained on, and say how many there were."""
    shared = _shared_answers(train, validation)
    if not len(shared):
        return validation, ""
    remark = f"the validation loss leaves out {len(shared):,} answers that the training set has too"
    return validation.without_answers(shared), remark


def _shared_answers(train: TokenExamples, validation: TokenExamples) -> np.ndarray:
    table = _keys_of(validation)
    stock = stock_exchanges(_keys_of(train), table)
    is_shared = np.isin(table.keys(stock), _keys_of(train).keys(stock)).any(axis=1)
    shared: np.ndarray = table.answers[is_shared & (table.answers["span"] != NOT_TRAINED)]
    return shared


def _learnt_answers(validation: TokenExamples, learnt: bytes) -> np.ndarray:
    if (table := validation.keys) is None:
        return np.empty(0)
    answers: np.ndarray = table.answers[table.are_among(learnt) & (table.answers["span"] != NOT_TRAINED)]
    return answers


def _with_cases(split: Split, sample: CaseSample) -> Split:
    if split.validation is None:
        return split
    prompts = set(_keys_of(split.validation).last_prompts.tolist())
    trained = TrainedPrompts(_keys_of(split.train).packed())
    cases = [case for case in sample.cases() if case.key in prompts and not trained.has(case)]
    return replace(split, cases=cases[:CASES_DEFAULT])


def _keys_of(examples: TokenExamples) -> AnswerKeys:
    assert examples.keys is not None  # Only data that is already tokenized has none.
    return examples.keys
