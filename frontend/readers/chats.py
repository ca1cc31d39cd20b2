"""Converts conversations to training data: `input_ids`, and `labels` that are -100 outside the assistant's answers.

chat_records.py reads the source, chat_forms.py parses the common layouts, chat_template.py makes the tokens, and
chat_examples.py truncates them and notes everything that it changes. This file joins them into one stream.
"""

from __future__ import annotations

import tempfile
from array import array
from collections.abc import Iterator, Mapping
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
from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX
from ..datasets.token_examples import TokenExamples
from .chat_examples import SKIPPED, Changes, RecordFormat, supervised_examples
from .chat_forms import ConversationError, has_messages
from .chat_forms import Message as Message
from .chat_masks import PREFERENCE_FIX
from .chat_records import JSON_SUFFIXES, TABLE_SUFFIXES, is_instance, read_records
from .chat_template import ChatEncoder, Example
from .chat_template import ChatTokenizer as ChatTokenizer

_TABLES = (("datasets", "Dataset"), ("datasets", "DatasetDict"), ("pandas", "DataFrame"), ("pyarrow", "Table"))


def is_chats(source: Any, tokenizer: object) -> bool:
    """Return whether a source holds conversations. With a tokenizer, any table of untokenized text does."""
    if isinstance(source, str | Path):
        suffix = Path(source).suffix.lower()
        if suffix in JSON_SUFFIXES or tokenizer is None or suffix not in TABLE_SUFFIXES:
            return suffix in JSON_SUFFIXES and not Path(source).is_dir()
    elif isinstance(source, list) or (tokenizer is not None and is_instance(source, "datasets", "IterableDataset")):
        first = next(iter(source), None)
        has_text = isinstance(first, Mapping) and _has_text(first)
        is_message_list = isinstance(first, list) and has_messages({"messages": first})
        return has_messages(first) or (tokenizer is not None and (has_text or is_message_list))
    elif isinstance(source, Iterator):
        return tokenizer is not None
    elif not any(is_instance(source, *kind) for kind in _TABLES):
        return False
    elif tokenizer is None:
        return is_instance(source, "datasets", "Dataset") and "messages" in source.column_names
    record = next(read_records(source), None)
    return record is None or _has_text(record.value)


def _has_text(row: Mapping[str, Any]) -> bool:
    if "input_ids" in row:
        return False
    first_values = (value[0] if isinstance(value, list) and value else value for value in row.values())
    return any(isinstance(value, str | Mapping) for value in first_values)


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
    source: Any, tokenizer: ChatTokenizer | str | None, length: int | None, record_format: RecordFormat | None = None
) -> TokenExamples:
    """Tokenize all records into one stream in a temporary file, each cut after `length` tokens. Raises LocalError."""
    name = str(source) if isinstance(source, str | Path) else "data"
    if tokenizer is None:
        fix = "give the tokenizer, or its folder"
        raise LocalError("needs the model's tokenizer", field=name, fix=fix)
    if length is not None and (type(length) is not int or not 2 <= length <= CONTEXT_MAX):
        raise LocalError(f"{length!r} is not allowed", field="length", fix=f"a whole number from 2 to {CONTEXT_MAX}")
    encoder = ChatEncoder(tokenizer_of(tokenizer))
    changes = Changes(length)
    lengths = array("q")
    places = array("q")
    validation_rows = 0
    with tempfile.TemporaryFile(dir=folder(), buffering=0) as file:
        for record in read_records(source):
            try:
                examples = (record_format or supervised_examples)(record, encoder, changes)
            except ConversationError as error:
                raise LocalError(record.place + error.problem, field=name, fix=error.fix) from None
            for example in examples:
                for sequence in example:
                    _append(file, sequence)
                    lengths.append(len(sequence.tokens))
                places.append(record.number)
                validation_rows += record.validation
            if len(places) > EXAMPLES_MAX:
                raise LocalError(f"has over {EXAMPLES_MAX} examples", field=name, fix="split it")
            if file.tell() > DATASET_MAX_BYTES:
                raise LocalError(f"has over {DATASET_MAX_BYTES >> 30} GiB of tokens", field=name, fix="split it")
            advance_phase(f"{len(places):,} examples")
        _check_learnable(changes, len(places), name)
        try:
            tokens = np.asarray(np.memmap(file, np.int32, "r"))
        except OSError as error:
            raise no_space_error(error, file.tell()) from None
    return TokenExamples(
        stream=TokenStream(tokens, np.cumsum(lengths) - np.array(lengths), np.array(lengths)),
        sequences=len(lengths) // len(places),
        source=name,
        places=np.array(places),
        in_lines=record.in_lines,
        held_out=validation_rows,
        notes=changes.notes(),
    )


def _append(file: IO[bytes], sequence: Example) -> None:
    data = masked_tokens(np.array(sequence.tokens, np.int32), np.array(sequence.labels, np.int32)).tobytes()
    try:
        while data:
            data = data[file.write(data) :]
    except OSError as error:
        raise no_space_error(error, 2 * file.tell()) from None


def _check_learnable(changes: Changes, examples: int, name: str) -> None:
    if place := changes.labels.first_bad_answer:
        fix = f"{PREFERENCE_FIX}; if the column label means something else, remove it"
        raise LocalError(f"{place} is preference data: its label marks a bad answer", field=name, fix=fix)
    if examples:
        return
    if changes.shortest_prompt is not None:
        message = f"no answer begins within the first {changes.length} tokens ({changes.places(SKIPPED)})"
        raise LocalError(message, field=name, fix=f"raise the maximum length above {changes.shortest_prompt}")
    if changes.notes():
        raise LocalError(f"has nothing to learn: {changes.notes()[0]}", field=name, fix="check these records")
    raise LocalError("has no examples", field=name, fix="provide at least one")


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
