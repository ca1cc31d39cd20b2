"""Converts conversations to training data: `input_ids`, and `labels` that are -100 outside the assistant's answers.

chat_records.py reads the source, record_decoding.py undoes its storage, chat_forms.py parses the common layouts,
chat_template.py makes the tokens, chat_examples.py truncates them, and audit.py checks that nothing was lost on the
way. This file joins them into one stream.
"""

from __future__ import annotations

import tempfile
from array import array
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

import numpy as np

from ...common.hints import extra_command
from ...common.phases import advance_phase
from ...executor.data.columns import Columns
from ...executor.data.scratch import folder, no_space_error
from ...executor.data.token_stream import TokenStream, masked_tokens
from ...executor.limits import DATASET_MAX_BYTES, EXAMPLES_MAX, PIECE_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, LocatedError
from ...protocol.limits.compute import SEQUENCE_MAX
from ..datasets.problem_groups import ProblemGroup, add_to_groups
from ..datasets.token_examples import TokenExamples
from .audit import RecordAudit
from .chat_examples import SKIPPED, Changes, Examples, RecordFormat, supervised_examples
from .chat_forms import ChatTranscript, ConversationError, parse_conversation
from .chat_keys import KeyCollector
from .chat_masks import PREFERENCE_FIX
from .chat_records import ChatRecord, is_learnt_as_text, learnt_records
from .chat_template import ChatEncoder, Example
from .chat_template import ChatTokenizer as ChatTokenizer
from .read_ahead import tokenized_ahead
from .record_decoding import decoded_record
from .row_rules import NO_RULES, RowRules, null_cell_error
from .sources import source_label


class RecordEncoder:
    """Decodes, tokenizes and audits the records of the source `name`, and collects what it had to change."""

    def __init__(
        self,
        name: str,
        tokenizer: ChatTokenizer,
        length: int | None,
        record_format: RecordFormat,
        rules: RowRules = NO_RULES,
    ) -> None:
        self._rules = rules
        self.skipped = list[ProblemGroup]()
        self._name = name
        self._format = record_format
        self._encoder = ChatEncoder(tokenizer)
        self.changes = Changes(length)
        self._audit = RecordAudit(tokenizer, record_format, self.changes)
        self._source_notes = dict[str, None]()

    def reject(self, error: LocalError) -> None:
        """Raise a bad row's error, or record it if such rows are left out."""
        if not self._rules.skips_invalid:
            raise error from None
        add_to_groups(self.skipped, error)

    def read_ahead(self, records: Iterator[ChatRecord]) -> Iterator[ChatRecord]:
        """Return the records, with the tokenizer ahead of them. Skipped rows must be met in the file's order."""
        encoder = self._encoder
        if self._rules.skips_invalid or not (encoder.has_template and encoder.renderer.can_tokenize_ahead):
            return records

        def parse(record: ChatRecord) -> ChatTranscript:
            conversation = parse_conversation(decoded_record(self._rules.apply(record)).value)
            encoder.check_arguments(conversation)
            return conversation

        return tokenized_ahead(records, encoder.renderer, parse)

    def encode(self, stored: ChatRecord) -> Examples:
        """Return the examples of the next record. A bad one is passed to `reject` with its line or row."""
        try:
            record = decoded_record(self._rules.apply(stored))
            examples = self._format(record, self._encoder, self.changes)
            self._audit.check(record, examples)
        except ConversationError as error:
            cause = error if self._rules.roles else null_cell_error(stored.value) or error
            self.reject(LocatedError(stored.place, cause.problem, field=self._name, fix=cause.fix))
            return []
        except RecursionError:
            self.reject(LocatedError(stored.place, " is nested too deeply", field=self._name, fix="flatten it"))
            return []
        self._source_notes |= dict.fromkeys(record.source_notes)
        return examples

    def notes(self) -> tuple[str, ...]:
        """Return a sentence for each kind of change so far."""
        return (*(group.skipping_note() for group in self.skipped), *self.changes.notes(), *self._source_notes)

    def check_learnable(self, examples: int) -> None:
        """Raise LocalError if the whole source, which gave this many examples, cannot be trained on."""
        changes = self.changes
        name = self._name
        if place := changes.labels.first_bad_answer:
            fix = f"{PREFERENCE_FIX}; if the column label means something else, remove it"
            raise LocatedError(place, " is preference data: its label marks a bad answer", field=name, fix=fix)
        if examples and (problem := changes.context_problem()):
            fix = f"use a model with a longer context, or accept the loss with --max-length {changes.length}"
            raise LocalError(problem, field=name, fix=fix)
        if examples:
            return
        if self.skipped:
            first = self.skipped[0]
            raise LocalError(f"has no valid row; the first error is: {first.message}", field=name, fix=first.fix)
        if changes.shortest_needed is not None:
            message = f"no whole answer fits into {changes.length} tokens ({changes.places(SKIPPED)})"
            remedy = "raise the maximum length to" if changes.is_length_chosen else "use a model with a context of"
            raise LocalError(message, field=name, fix=f"{remedy} at least {changes.shortest_needed}")
        if changes.notes():
            raise LocalError(f"has nothing to learn: {changes.notes()[0]}", field=name, fix="check these records")
        raise LocalError("has no examples", field=name, fix="provide at least one")


def chat_pieces(
    source: Any,
    tokenizer: ChatTokenizer | str | None,
    length: int | None = None,
    *,
    pad_to_length: bool = True,
    record_format: RecordFormat | None = None,
) -> Iterator[Columns]:
    """Yield `input_ids` and `labels` as int64 arrays of shape (count, width), padded on the right.

    `tokenizer` may be a tokenizer's folder. Conversations are truncated to `length` tokens. The width is `length` if
    `pad_to_length` is set, or else the longest conversation's length. If the examples of `record_format` have several
    sequences, the shape is (count, sequences, width).
    """
    examples = chat_tokens(source, tokenizer, length, record_format)
    width = length if length and pad_to_length else int(examples.lengths.max())
    rows = max(1, PIECE_MAX_BYTES // (16 * examples.sequences * width))
    for first in range(0, examples.rows, rows):
        yield examples.padded(range(first, min(first + rows, examples.rows)), width)


def chat_tokens(
    source: Any,
    tokenizer: ChatTokenizer | str | None,
    length: int | None,
    record_format: RecordFormat | None = None,
    rules: RowRules = NO_RULES,
    on_example: Callable[[ChatRecord], None] | None = None,
) -> TokenExamples:
    """Tokenize all records into one stream in a temporary file, each within `length` tokens. Raises LocalError."""
    name = source_label(source)
    if tokenizer is None:
        fix = "give the tokenizer, or its folder"
        raise LocalError("needs the model's tokenizer", field=name, fix=fix)
    if length is not None and (type(length) is not int or not 2 <= length <= SEQUENCE_MAX):
        raise LocalError(f"{length!r} is not allowed", field="length", fix=f"a whole number from 2 to {SEQUENCE_MAX}")
    encoder = RecordEncoder(name, tokenizer_of(tokenizer), length, record_format or supervised_examples, rules)
    lengths = array("q")
    places = array("q")
    keys = KeyCollector()
    # The windows of a text file count as separate rows, so that some can be held out for validation.
    is_document = is_learnt_as_text(name, rules.roles)
    validation_rows = 0
    records = rules.checked(learnt_records(source, rules.roles, encoder.reject), name)
    if isinstance(source, str | Path):  # A program's generator may yield one object again and again.
        records = encoder.read_ahead(records)
    with tempfile.TemporaryFile(dir=folder(), buffering=0) as file:
        for count, record in enumerate(records, 1):
            examples = encoder.encode(record)
            keys.add(examples, encoder.changes.content, is_document=is_document)
            for example in examples:
                for sequence in example:
                    _append(file, sequence)
                    lengths.append(len(sequence.tokens))
                places.append(count if record.file else record.number)  # Each file of a folder has a line 1.
                validation_rows += record.validation
                if on_example is not None:
                    on_example(record)
            if len(places) > EXAMPLES_MAX:
                raise LocalError(f"has over {EXAMPLES_MAX} examples", field=name, fix="split it")
            if file.tell() > DATASET_MAX_BYTES:
                raise LocalError(f"has over {DATASET_MAX_BYTES >> 30} GiB of tokens", field=name, fix="split it")
            advance_phase(f"{len(places):,} examples")
        encoder.check_learnable(len(places))
        try:
            tokens = np.asarray(np.memmap(file, np.int32, "r"))
        except OSError as error:
            raise no_space_error(error, file.tell()) from None
    return TokenExamples(
        stream=TokenStream(tokens, np.cumsum(lengths) - np.array(lengths), np.array(lengths)),
        sequences=len(lengths) // len(places),
        source=name,
        places=np.arange(1, len(places) + 1) if is_document else np.array(places),
        in_lines=record.in_lines and not (is_document or record.file),
        held_out=validation_rows,
        notes=encoder.notes(),
        keys=keys.result(),
        classes=keys.class_counter.classes(),
    )


def _append(file: IO[bytes], sequence: Example) -> None:
    data = masked_tokens(np.array(sequence.tokens, np.int32), np.array(sequence.labels, np.int32)).tobytes()
    try:
        while data:
            data = data[file.write(data) :]
    except OSError as error:
        raise no_space_error(error, 2 * file.tell()) from None


def tokenizer_of(tokenizer: ChatTokenizer | str | Path) -> ChatTokenizer:
    """Load a tokenizer from a folder, or return the given tokenizer unchanged. Raises LocalError."""
    return _from_folder(str(tokenizer)) if isinstance(tokenizer, str | Path) else tokenizer


def _from_folder(folder: str) -> ChatTokenizer:
    try:
        from transformers import AutoTokenizer
    except ImportError:
        raise LocalError("needs transformers", field="tokenizer", fix=extra_command("finetune")) from None
    try:
        tokenizer: Any = AutoTokenizer.from_pretrained(folder, local_files_only=True, trust_remote_code=False)
    except (OSError, ValueError) as error:
        reason = cause_of(error)
        raise LocalError(f"{folder} has no tokenizer: {reason}", field="tokenizer", fix="give its folder") from None
    return tokenizer  # type: ignore[no-any-return]
