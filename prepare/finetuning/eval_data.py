"""Reads prompts with their expected answers, on which a language model is evaluated. No tokenizer is used."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError, LocatedError
from ..datasets.eval_cases import CaseSample, EvalCase
from ..datasets.problem_groups import ProblemGroup, add_to_groups
from ..readers.chat_forms import ConversationError, parse_conversation
from ..readers.chat_records import read_records
from ..readers.opening import opened
from ..readers.record import ChatRecord
from ..readers.record_decoding import decoded_record
from ..readers.row_rules import RowRules, null_cell_error
from ..spec import FinetuneSpec
from ..spec.column_roles import roles_of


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
    expected = answer["content"].rpartition("</think>")[2].strip()
    if not prompt or prompt[-1]["role"] != "user" or not prompt[-1]["content"].strip() or not expected:
        raise ConversationError(" does not end with a user's prompt and its answer", fix)
    turns = tuple((message["role"].replace("developer", "system"), message["content"]) for message in prompt)
    return EvalCase(record.place, turns, expected)


def read_cases(source: Any, spec: FinetuneSpec, limit: int) -> tuple[list[EvalCase], list[str]]:
    """Return a sample of a source, or of its validation split, and notes on what is left out. Raises LocalError."""
    name = str(source) if isinstance(source, str | Path) else "data"
    rules = RowRules(roles_of(spec.columns or ()), bool(spec.skip_invalid))
    skipped = list[ProblemGroup]()
    samples = {False: CaseSample(limit), True: CaseSample(limit)}  # by whether the records are for validation
    rows = 0

    def reject(error: LocalError) -> None:
        if not rules.skips_invalid:
            raise error from None
        add_to_groups(skipped, error)

    with opened(source) as content:
        for record in rules.checked(read_records(content, reject), name):
            try:
                samples[record.validation].add(case_of(record, rules))
                rows += 1
            except ConversationError as error:
                cause = (None if rules.roles else null_cell_error(record.value)) or error
                reject(LocatedError(record.place, cause.problem, field=name, fix=cause.fix))
    validation_cases = samples[True].cases()
    if not (cases := validation_cases or samples[False].cases()):
        raise LocalError("has no prompt with an answer", field=name, fix="give conversations, or prompts and answers")
    notes = [group.skipping_note() for group in skipped]
    if len(cases) < rows:
        origin = " of the validation split" if validation_cases else ""
        notes.append(f"{len(cases):,} distinct prompts{origin} were drawn from {rows:,} rows")
    return cases, notes
