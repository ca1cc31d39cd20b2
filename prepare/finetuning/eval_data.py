"""Reads prompts with their expected answers, on which a language model is evaluated. No tokenizer is used."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError, LocatedError
from ..datasets.eval_cases import (
    CASES_DEFAULT,
    CaseDraw,
    CaseSample,
    EvalCase,
    TrainedPrompts,
    answer_keys,
    without_reasoning,
)
from ..datasets.problem_groups import ProblemGroup, add_to_groups
from ..readers.chat_forms import REASONING_KEYS, ConversationError, parse_conversation
from ..readers.chat_records import learnt_records
from ..readers.opening import opened
from ..readers.record import ChatRecord
from ..readers.record_decoding import decoded_record
from ..readers.row_rules import RowRules, null_cell_error
from ..readers.sources import source_hash, source_label
from ..spec import FinetuneSpec
from ..spec.column_roles import roles_of
from ..spec.finetune import HOLD_OUT_PROMPTS_MIN

_POOL_CASES_MAX = 50_000


@dataclass(frozen=True, slots=True)
class CasePool:
    """The distinct prompts of a source, or of its validation split, in the random order of their keys."""

    cases: list[EvalCase]
    rows: int
    is_validation: bool
    data_hash: str | None
    notes: list[str]

    def draw(self, limit: int, trained: TrainedPrompts | None = None) -> CaseDraw:
        """Return up to `limit` cases that were not trained on, or if there are none, cases that were."""
        notes = list(self.notes)
        cases = self.cases if trained is None else self._unseen(trained, notes)
        if 0 < len(cases) < len(self.cases):
            counts = f"{len(self.cases) - len(cases):,} of {len(self.cases):,}"
            notes.append(f"{counts} distinct prompts are left out, since the adapter was trained on them")
        drawn = (cases or self.cases)[:limit]
        if len(drawn) < len(cases) or len(self.cases) < self.rows:
            origin = " of the validation split" if self.is_validation else ""
            notes.append(f"{len(drawn):,} distinct prompts{origin} were drawn from {self.rows:,} rows")
        return CaseDraw(drawn, notes, is_trained_on=not cases)

    def _unseen(self, trained: TrainedPrompts, notes: list[str]) -> list[EvalCase]:
        if trained.keys is not None:
            if trained.has_unknown_start:
                notes.append("the prompts were not compared with the data of the adapter that this run started from")
            return [case for case in self.cases if not trained.has(case)]
        if self.is_validation or self.data_hash != trained.data_hash:
            notes.append("it is not known whether the adapter was trained on these prompts")
            return self.cases
        earlier_prompts = {key.prompt for case in self.cases for key in answer_keys(case.messages).values()}
        repeats_turns = any(case.key in earlier_prompts for case in self.cases)
        if repeats_turns or not trained.holds_out_tenth or len(self.cases) < HOLD_OUT_PROMPTS_MIN:
            return []
        notes.append("this is the training file, and the prompts that were held out are inferred from the settings")
        return self.cases[: min(len(self.cases) // 10, CASES_DEFAULT)]


def case_of(record: ChatRecord, rules: RowRules) -> EvalCase:
    """Return the case of a stored record. Raises ConversationError if it has no prompt with an answer in text."""
    try:
        conversation = parse_conversation(decoded_record(rules.apply(record)).value)
    except RecursionError:
        raise ConversationError(" is nested too deeply", "flatten it") from None
    messages = conversation.messages[: conversation.answers[-1] + 1]
    has_calls = any("tool_calls" in message or message["role"] == "tool" for message in messages)
    fix = "leave such rows out (--skip-invalid)"
    if has_calls or conversation.tools or "documents" in conversation.template_arguments:
        raise ConversationError(" has tools or documents, which cannot be evaluated", fix)
    *prompt, answer = messages
    expected = without_reasoning(answer["content"]).strip()
    if not prompt or prompt[-1]["role"] != "user" or not prompt[-1]["content"].strip() or not expected:
        raise ConversationError(" does not end with a user's prompt and its answer", fix)
    turns = tuple((message["role"].replace("developer", "system"), message["content"]) for message in prompt)
    reasoning = "".join(answer.get(key, "") for key in REASONING_KEYS) + answer["content"].rpartition("</think>")[0]
    return EvalCase(record.place, turns, expected, len(reasoning.encode(errors="replace")))


def read_cases(source: Any, spec: FinetuneSpec, limit: int, trained: TrainedPrompts | None = None) -> CaseDraw:
    """Return a sample of a source, as `CasePool.draw` does. Raises LocalError."""
    return read_pool(source, spec).draw(limit, trained)


def read_pool(source: Any, spec: FinetuneSpec) -> CasePool:
    """Read the prompts and answers of a source. Raises LocalError."""
    name = source_label(source)
    rules = RowRules(roles_of(spec.columns or ()), bool(spec.skip_invalid))
    skipped = list[ProblemGroup]()
    samples = {is_validation: CaseSample(_POOL_CASES_MAX) for is_validation in (False, True)}
    rows = 0

    def reject(error: LocalError) -> None:
        if not rules.skips_invalid:
            raise error from None
        add_to_groups(skipped, error)

    with opened(source) as content:
        for record in rules.checked(learnt_records(content, rules.roles, reject), name, asks=True):
            try:
                samples[record.validation].add(case_of(record, rules))
                rows += 1
            except ConversationError as error:
                cause = (None if rules.roles else null_cell_error(record.value)) or error
                reject(LocatedError(record.place, cause.problem, field=name, fix=cause.fix))
    validation_cases = samples[True].cases()
    if not (cases := validation_cases or samples[False].cases()):
        raise LocalError("has no prompt with an answer", field=name, fix="give conversations, or prompts and answers")
    data_hash = source_hash(source) if isinstance(source, str | Path) and os.path.exists(source) else None
    return CasePool(cases, rows, bool(validation_cases), data_hash, [group.skipping_note() for group in skipped])
