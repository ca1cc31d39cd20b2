"""Implements the setting `hold_out`: a validation set that shares no prompt with the training set."""

from __future__ import annotations

from array import array
from dataclasses import dataclass

import numpy as np
from numpy.typing import NDArray

from ...executor.data.columns import IGNORED
from ...executor.data.token_stream import ids_and_labels
from ..datasets.eval_cases import CASES_DEFAULT, CaseSample, EvalCase, hash_key
from ..datasets.token_examples import TokenExamples
from ..readers.chat_forms import ConversationError
from ..readers.record import ChatRecord
from ..readers.row_rules import RowRules
from ..spec.finetune import HOLD_OUT_PROMPTS_MIN
from .eval_data import case_of

_NO_KEY = -1


@dataclass(frozen=True, slots=True)
class Split:
    """The two sets, a sample of the validation set as text, and a note for the user."""

    train: TokenExamples
    validation: TokenExamples | None
    cases: list[EvalCase]
    note: str


class PromptIndex:
    """Collects the prompts of one source while it is tokenized. `add` gets the record of each example."""

    def __init__(self, rules: RowRules) -> None:
        self._rules = rules
        self._keys = array("q")
        self._last_record: ChatRecord | None = None
        self.sample = CaseSample()
        self.validation_sample = CaseSample()  # of the source's own validation split

    def add(self, record: ChatRecord) -> None:
        if record is self._last_record:  # A long text has thousands of examples.
            self._keys.append(self._keys[-1])
            return
        self._last_record = record
        try:
            case = case_of(record, self._rules)
        except ConversationError:  # Texts, preference pairs and tool calls are compared by their tokens.
            self._keys.append(_NO_KEY)
            return
        self._keys.append(case.key)
        self.sample.add(case)
        if record.validation:
            self.validation_sample.add(case)

    def keys_of(self, examples: TokenExamples) -> NDArray[np.int64]:
        """Return a hash of each example's prompt. All examples of one record get the same."""
        keys = np.array(self._keys, np.int64)
        for row in np.flatnonzero(keys == _NO_KEY).tolist():
            if row and examples.places[row] == examples.places[row - 1]:
                keys[row] = keys[row - 1]
            else:
                tokens, labels = ids_and_labels(examples.stream.sequence(row * examples.sequences))
                prompt_length = int((labels != IGNORED).argmax())
                keys[row] = hash_key((tokens[:prompt_length] if prompt_length > 1 else tokens).tobytes())
        return keys


def hold_out(examples: TokenExamples, index: PromptIndex, fraction: float | None) -> Split:
    """Split off the source's own validation set, or else `fraction` of its prompts, or by default a tenth."""
    keys = index.keys_of(examples)
    if examples.held_out:
        train, validation = examples.split(examples.held_out / examples.rows)
        assert validation is not None
        is_shared = np.isin(keys[: train.rows], keys[train.rows :])
        return _without_shared(train, validation, is_shared, index.validation_sample.cases())
    prompts = np.unique(keys)
    if fraction is None and len(prompts) < HOLD_OUT_PROMPTS_MIN:
        note = f"nothing is held out, since the data has fewer than {HOLD_OUT_PROMPTS_MIN} distinct prompts"
        return Split(examples, None, [], f"{note}: all of it is learnt")
    count = min(len(prompts) // 10, CASES_DEFAULT) if fraction is None else int(len(prompts) * fraction)
    if fraction and not count:
        note = "too few prompts differ to keep those of the validation set out of the training"
        return Split(*examples.split(fraction), [], note)
    is_held_out = keys < prompts[count]
    cases = [case for case in index.sample.cases() if case.key < prompts[count]]
    note = f"{is_held_out.sum():,} of {examples.rows:,} examples are held out, and none of their prompts is trained on"
    return Split(examples.take(np.flatnonzero(~is_held_out)), examples.take(np.flatnonzero(is_held_out)), cases, note)


def keep_apart(
    examples: TokenExamples, index: PromptIndex, validation: TokenExamples, validation_index: PromptIndex
) -> Split:
    """Leave the prompts of a separate validation set out of the training."""
    train, _ = examples.split(0)
    is_shared = np.isin(index.keys_of(examples)[: train.rows], validation_index.keys_of(validation))
    return _without_shared(train, validation, is_shared, validation_index.sample.cases())


def _without_shared(
    train: TokenExamples, validation: TokenExamples, is_shared: NDArray[np.bool_], cases: list[EvalCase]
) -> Split:
    if is_shared.all():
        return Split(train, validation, [], "the validation set has every training prompt, so it is no fair test")
    note = f"{is_shared.sum():,} training examples are left out, since the validation set has their prompts"
    return Split(train.take(np.flatnonzero(~is_shared)), validation, cases, note if is_shared.any() else "")
