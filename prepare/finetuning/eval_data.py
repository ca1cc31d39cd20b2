"""Reads prompts with their expected answers, on which a language model is evaluated. No tokenizer is used."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain, islice
from pathlib import Path
from typing import Any

from ...protocol.causes import shortened
from ...protocol.errors import LocalError, LocatedError
from ..datasets.answer_classes import ClassCounter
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
from ..readers.record import ChatRecord, OnBadLine
from ..readers.record_decoding import decoded_record
from ..readers.row_rules import HEAD_ROWS, RowRules, find_column, null_cell_error
from ..readers.sources import source_hash, source_label
from ..spec import FinetuneSpec
from ..spec.column_roles import roles_of
from ..spec.finetune import HOLD_OUT_PROMPTS_MIN

_POOL_CASES_MAX = 50_000


@dataclass(frozen=True, slots=True)
class _CasePool:
    """The distinct prompts of a source, or of its validation split, in the random order of their keys."""

    cases: list[EvalCase]
    rows: int
    is_validation: bool
    data_hash: str | None
    system: str  # the message that the user has given for the prompts

    def draw(self, limit: int, trainings: Sequence[TrainedPrompts], notes: list[str]) -> CaseDraw:
        """Return up to `limit` cases that no adapter was trained on, or if there are none, cases that one was."""
        cases = self.cases
        for trained in dict.fromkeys(trainings):  # The runs of a sweep have learnt the same prompts.
            unseen = set(self._unseen(trained, notes))
            cases = [case for case in cases if case in unseen]
        if 0 < len(cases) < len(self.cases):
            counts = f"{len(self.cases) - len(cases):,} of {len(self.cases):,}"
            subject = "the adapter" if len(trainings) == 1 else "one of the adapters"
            notes.append(f"{counts} distinct prompts are left out, since {subject} was trained on them")
        drawn = (cases or self.cases)[:limit]
        if len(drawn) < len(cases) or len(self.cases) < self.rows:
            origin = " of the validation split" if self.is_validation else ""
            notes.append(f"{len(drawn):,} distinct prompts{origin} were drawn from {self.rows:,} rows")
        return CaseDraw(drawn, list(dict.fromkeys(notes)), is_trained_on=not cases)

    def _unseen(self, trained: TrainedPrompts, notes: list[str]) -> list[EvalCase]:
        if trained.keys is not None:
            if trained.has_unknown_start:
                notes.append("the prompts were not compared with the data of the adapter that this run started from")
            return [case for case in self.cases if not trained.has(case, self.system or trained.system)]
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


def read_cases(source: Any, spec: FinetuneSpec, limit: int, *trainings: TrainedPrompts) -> CaseDraw:
    """Return a sample of a source for the adapters of these trainings. Raises LocalError.

    Unless `spec` has columns, those of a training apply if the source has them.
    """
    name = source_label(source)
    skipped = list[ProblemGroup]()
    samples = {is_validation: CaseSample(_POOL_CASES_MAX) for is_validation in (False, True)}
    class_counter = ClassCounter([name for trained in trainings for name in trained.classes])
    rows = 0

    def reject(error: LocalError) -> None:
        if not spec.skip_invalid:
            raise error from None
        add_to_groups(skipped, error)

    with opened(source) as content:
        rules, records = _records_with_rules(content, spec, trainings, reject)
        for record in rules.checked(records, name, asks=True, needs_answers=True):
            try:
                case = case_of(record, rules)
            except ConversationError as error:
                cause = (None if rules.roles else null_cell_error(record.value)) or error
                reject(LocatedError(record.place, cause.problem, field=name, fix=cause.fix))
            else:
                samples[record.validation].add(case)
                class_counter.add(case.expected)
                rows += 1
    validation_cases = samples[True].cases()
    if not (cases := validation_cases or samples[False].cases()):
        raise LocalError("has no prompt with an answer", field=name, fix="give conversations, or prompts and answers")
    data_hash = source_hash(source) if isinstance(source, str | Path) and os.path.exists(source) else None
    pool = _CasePool(cases, rows, bool(validation_cases), data_hash, spec.system or "")
    draw = pool.draw(limit, trainings, [group.skipping_note() for group in skipped])
    return draw._replace(classes=class_counter.classes())


def _records_with_rules(
    content: Any, spec: FinetuneSpec, trainings: Sequence[TrainedPrompts], reject: OnBadLine
) -> tuple[RowRules, Iterator[ChatRecord]]:
    """Return how a source's rows are read, and its records. Raises LocalError if the trainings read it differently."""
    roles = roles_of(spec.columns or ())
    choices = [] if roles else [roles_of(trained.columns) for trained in trainings]
    choices = [choice for choice in choices if choice and not {"text", "rejected"} & set(choice.values())]
    records = learnt_records(content, [column for choice in (roles, *choices) for column in choice], reject)
    head = list(islice(records, HEAD_ROWS if choices else 0))
    names = dict.fromkeys(str(name) for record in head if isinstance(record.value, Mapping) for name in record.value)
    for choice in choices:
        found = {find_column(names, column) or "": role for column, role in choice.items()}
        if "" in found:
            continue
        if roles and found != roles:
            both = " and ".join(",".join(map("=".join, each.items())) for each in (roles, found))
            message = f"are needed, since the runs were trained with different ones: {shortened(both, 400)}"
            raise LocalError(message, field="columns", fix="give those for all runs, or evaluate the runs one by one")
        roles = found
    return RowRules(roles, bool(spec.skip_invalid)), chain(head, records)
