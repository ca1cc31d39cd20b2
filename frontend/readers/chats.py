"""Conversations as training data: `input_ids`, and `labels` that are -100 outside the assistant's answers.

chat_records.py reads the source, chat_forms.py knows the usual forms, chat_template.py makes the tokens, and
chat_examples.py truncates them and notes everything that it changes. This file pads them into columns.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np

from ...common.hints import extra_command
from ...executor.data.columns import Columns
from ...executor.data.scratch import folder
from ...executor.limits import EXAMPLES_MAX, PIECE_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ...protocol.limits.compute import CONTEXT_MAX
from .chat_examples import SKIPPED, Changes, RecordFormat, supervised_examples
from .chat_forms import ConversationError, has_messages
from .chat_forms import Message as Message
from .chat_masks import PREFERENCE_FIX
from .chat_records import JSON_SUFFIXES, TABLE_SUFFIXES, ChatRecord, is_instance, read_records
from .chat_template import IGNORED, ChatEncoder
from .chat_template import ChatTokenizer as ChatTokenizer

_TABLES = (("datasets", "Dataset"), ("datasets", "DatasetDict"), ("pandas", "DataFrame"), ("pyarrow", "Table"))


def is_chats(source: Any, tokenizer: object) -> bool:
    """Whether a source holds conversations. A table does if there is a tokenizer, unless it is tokenized already."""
    if isinstance(source, str | Path):
        suffix = Path(source).suffix.lower()
        if suffix in JSON_SUFFIXES or tokenizer is None or suffix not in TABLE_SUFFIXES:
            return suffix in JSON_SUFFIXES and not Path(source).is_dir()
    elif isinstance(source, list) or (tokenizer is not None and is_instance(source, "datasets", "IterableDataset")):
        first = next(iter(source), None)
        texts = isinstance(first, Mapping) and _has_text(first)
        bare = isinstance(first, list) and has_messages({"messages": first})
        return has_messages(first) or (tokenizer is not None and (texts or bare))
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
    firsts = (value[0] if isinstance(value, list) and value else value for value in row.values())
    return any(isinstance(value, str | Mapping) for value in firsts)


def chat_pieces(
    source: Any,
    tokenizer: ChatTokenizer | str | None,
    length: int | None = None,
    *,
    pad_to_length: bool = True,
    record_format: RecordFormat | None = None,
) -> Iterator[Columns]:
    """input_ids, labels: (count, width) int64, padded on the right. `tokenizer`: one, or the folder of one.

    Conversations are cut after `length` tokens. The width is `length` if `pad_to_length`, else that of the longest.
    A `record_format` whose examples have several sequences gives (count, sequences, width)."""
    name = str(source) if isinstance(source, str | Path) else "data"
    if tokenizer is None:
        fix = "give the tokenizer, or its folder"
        raise LocalError("needs the model's tokenizer", field=name, fix=fix)
    if length is not None and (type(length) is not int or not 2 <= length <= CONTEXT_MAX):
        raise LocalError(f"{length!r} is not allowed", field="length", fix=f"a whole number from 2 to {CONTEXT_MAX}")
    encoder = ChatEncoder(tokenizer_of(tokenizer))
    changes, kept = Changes(length), list[tuple[ChatRecord, list[int]]]()
    with tempfile.TemporaryFile(dir=folder()) as spool:  # the width is known only after the last conversation
        for record in read_records(source):
            try:
                examples = (record_format or supervised_examples)(record, encoder, changes)
            except ConversationError as error:
                raise LocalError(record.place + error.problem, field=name, fix=error.fix) from None
            for example in examples:
                spool.writelines(np.array([one.tokens, one.labels], np.int32).tobytes() for one in example)
                kept.append((replace(record, value=None), [len(one.tokens) for one in example]))
            if len(kept) > EXAMPLES_MAX:
                raise LocalError(f"has over {EXAMPLES_MAX} examples", field=name, fix="split it")
        if place := changes.labels.first_bad_answer:
            fix = f"{PREFERENCE_FIX}; if the column label means something else, remove it"
            raise LocalError(f"{place} is preference data: its label marks a bad answer", field=name, fix=fix)
        if not kept and changes.shortest_prompt is not None:
            message = f"no answer begins within the first {length} tokens ({changes.places(SKIPPED)})"
            raise LocalError(message, field=name, fix=f"raise the maximum length above {changes.shortest_prompt}")
        if not kept and changes.notes():
            raise LocalError(f"has nothing to learn: {changes.notes()[0]}", field=name, fix="check these records")
        width = length if length and pad_to_length else max((max(sizes) for _, sizes in kept), default=1)
        sequences = len(kept[0][1]) if kept else 1
        shape = (-1, width) if sequences == 1 else (-1, sequences, width)
        spool.seek(0)
        rows, notes = iter(kept), changes.notes()
        while some := list(islice(rows, max(1, PIECE_MAX_BYTES // (16 * sequences * width)))):
            sizes = [size for _, of_example in some for size in of_example]
            tokens, labels = np.zeros((len(sizes), width), np.int64), np.full((len(sizes), width), IGNORED, np.int64)
            for row, size in enumerate(sizes):
                tokens[row, :size], labels[row, :size] = np.frombuffer(spool.read(8 * size), np.int32).reshape(2, size)
            yield Columns(
                {"input_ids": tokens.reshape(shape), "labels": labels.reshape(shape)},
                name,
                places=np.array([record.number for record, _ in some], np.int64),
                in_lines=some[0][0].in_lines,
                held_out=sum(record.validation for record, _ in some),
                notes=notes,
            )
            notes = ()


def tokenizer_of(given: ChatTokenizer | str | Path) -> ChatTokenizer:
    """A tokenizer, or the one in a folder. Raises LocalError."""
    return _from_folder(str(given)) if isinstance(given, str | Path) else given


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
