"""Checks that every value of every record reaches the tokens, and reports those that do not.

The audit treats the parser, the chat template and the tokenizer as one black box, so it also finds what they lose by
mistake. For each kind of value, it changes one and converts the record again. If the change appears in the tokens, the
value is text, and the audit looks for it in the decoded tokens of every record. If the record is refused or changes
otherwise, the value is a setting, like a role or a weight. If nothing changes, the value is unused. This experiment is
needed because a short value, such as an id, often occurs in the tokens by chance.

The audit does not report empty values, copies of a text that is learnt, JSON escapes, and the ids of tool calls whose
results come in order.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property
from typing import Any

from .audit_leaves import Leaf, leaves_of, replaced
from .audit_text import OMITTED, TokenText, contains
from .chat_examples import REPEATED, Changes, Examples, RecordFormat
from .chat_forms import RECORD_COLUMNS
from .chat_masks import ConversationError
from .chat_template import ChatEncoder, ChatTokenizer
from .nested_cells import decode_cell, looks_encoded
from .record import ChatRecord

_UNUSED_COLUMNS = "columns that are not used"
_UNUSED_KEYS = "keys that are not used"
_MARK = "zqxjkv"
_NUMBER_MARK = 790_193
_EXPERIMENTS_MAX = 2_000  # After so many, values of new kinds are only looked for in the decoded tokens.
_EXPERIMENTS_PER_COLUMN = 500
_EXPERIMENTS_PER_KIND = 16
_SETTING_MAX_CHARS = 32
_CHANCE_MAX_CHARS = 32  # A longer text is not in the tokens by chance.


class _Use(Enum):
    TEXT = auto()
    SETTING = auto()
    ENCODED = auto()  # The value is JSON text that is parsed, so the values inside it are audited.
    UNUSED = auto()


@dataclass
class _Subject:
    """The record that is being audited."""

    record: ChatRecord
    leaves: list[Leaf]
    decoded: str
    columns: frozenset[Any]
    baseline: Examples | None = None  # Its examples without truncation, once an experiment has needed them.


class RecordAudit:
    """Audits the records of one source, and adds its findings to `changes`."""

    def __init__(self, tokenizer: ChatTokenizer, record_format: RecordFormat, changes: Changes) -> None:
        self._encoder = ChatEncoder(tokenizer)  # Experiments must not affect the job's own encoder.
        self._text = TokenText(tokenizer)
        self._record_format = record_format
        self._changes = changes
        self._uses: dict[Hashable, _Use] = {}
        self._settings: set[Hashable] = set()
        self._experiments: Counter[Hashable] = Counter()

    def check(self, record: ChatRecord, examples: Examples) -> None:
        """Audit the record that has just been converted to `examples`."""
        for note in record.notes:
            self._changes.add_finding(note, "", record)
        if not examples:  # A record that is left out has been reported as a whole, and so has a truncation.
            return
        decoded = self._text.decode(self._changes.uncut or _sequences(examples))
        leaves = list(leaves_of(record.value))
        # How a column is used can depend on which others a record has, but not on its sparse metadata.
        columns = {str(leaf.address[0]).lower() for leaf in leaves}
        subject = _Subject(record, leaves, decoded, RECORD_COLUMNS.intersection(columns))
        uses = [item for leaf in leaves for item in self._uses_in(leaf, subject)]
        for leaf, use in uses:
            if use is _Use.TEXT and (problem := self._problem_of(leaf, decoded)):
                self._changes.add_finding(problem, repr(leaf.path[:80]), record)
        if any(use is _Use.UNUSED for _, use in uses):
            self._report_unused(uses, record)

    def _problem_of(self, leaf: Leaf, decoded: str) -> str | None:
        text = str(leaf.value)
        if text in decoded or (leaf.address[-1] == "type" and text.upper() in decoded):  # Gemma writes STRING.
            return None
        if isinstance(leaf.value, bool):
            return None if text.lower() in decoded else OMITTED
        if self._changes.affects_current(REPEATED):
            text = self._text.without_outer_tokens(text)
        return self._text.problem_of(text, decoded)

    def _report_unused(self, uses: list[tuple[Leaf, _Use]], record: ChatRecord) -> None:
        """Report unused values, except those that only repeat what the tokens say."""
        used_columns = {_column_of(leaf) for leaf, use in uses if use is _Use.TEXT and not leaf.is_key}
        texts = {leaf.value for leaf, use in uses if use is _Use.TEXT and isinstance(leaf.value, str)}
        call_ids = [leaf.value for leaf, _ in uses if leaf.path.endswith("tool_calls[].id")]
        result_ids = [leaf.value for leaf, _ in uses if leaf.path.endswith(".tool_call_id")]
        # If results come in the order of their calls, the ids add nothing.
        redundant_paths = ("tool_calls[].id", ".tool_call_id") if call_ids[: len(result_ids)] == result_ids else ()
        for leaf, use in uses:
            if use is not _Use.UNUSED or (isinstance(leaf.value, str) and leaf.value in texts):
                continue
            if _column_of(leaf) not in used_columns:
                self._report_column(_column_of(leaf), record)
            elif not leaf.path.endswith(redundant_paths) and not _is_type_tag(leaf):
                self._changes.add_finding(_UNUSED_KEYS, repr(leaf.path[:80]), record)

    def _report_column(self, column: str, record: ChatRecord) -> None:
        """Report an unused column. Where it is one of a layout, the records in which it is unused matter."""
        if column.lower() in RECORD_COLUMNS:
            self._changes.add_finding(_UNUSED_COLUMNS, repr(column), record)
        elif not any(f"the column {column!r}" in note for note in record.source_notes):  # It is named only once.
            self._changes.add_unused_column(repr(column[:40]), record)

    def _uses_in(self, leaf: Leaf, subject: _Subject) -> Iterator[tuple[Leaf, _Use]]:
        use = _Use.TEXT if leaf.is_key else self._use_of(leaf, subject)
        if use is not _Use.ENCODED:
            yield leaf, use
        elif leaf.value in subject.decoded or isinstance(content := decode_cell(leaf.value), str):
            yield leaf, _Use.TEXT
        else:
            for inner_leaf in leaves_of(content, leaf.address, leaf.path, leaf.role):
                yield from self._uses_in(inner_leaf, subject)

    def _use_of(self, leaf: Leaf, subject: _Subject) -> _Use:
        """Return how a value is used, from earlier experiments on its kind if they are conclusive."""
        value = leaf.value
        if not isinstance(value, str | int | float):
            return _Use.TEXT if str(value) in subject.decoded else _Use.UNUSED
        kind = (subject.columns, leaf.path, leaf.role, type(value), looks_encoded(value))
        use = self._uses.get(kind)
        if use is _Use.TEXT or use is _Use.ENCODED:
            return use
        if (kind, value) in self._settings:
            return _Use.SETTING
        if use is _Use.UNUSED and not isinstance(value, bool):
            if not contains(subject.decoded, str(value)):
                return use
            if len(str(value)) > _CHANCE_MAX_CHARS:
                return _Use.TEXT
        if not self._may_experiment(kind, _column_of(leaf)):
            if use is _Use.UNUSED or (use is _Use.SETTING and not isinstance(value, str)):
                return use
            return _Use.TEXT if contains(subject.decoded, str(value)) else _Use.UNUSED
        use = self._experiment(leaf, subject)
        self._uses[kind] = use
        if use is _Use.SETTING:
            self._settings.add((kind, value))
        is_copy = use is _Use.UNUSED and len(str(value)) > _CHANCE_MAX_CHARS and contains(subject.decoded, str(value))
        return _Use.TEXT if is_copy else use

    def _may_experiment(self, kind: Hashable, column: str) -> bool:
        """Count an experiment, unless one of the limits is reached."""
        limits = {kind: _EXPERIMENTS_PER_KIND, column: _EXPERIMENTS_PER_COLUMN, None: _EXPERIMENTS_MAX}
        if any(self._experiments[scope] >= limit for scope, limit in limits.items()):
            return False
        self._experiments.update(limits.keys())
        return True

    def _experiment(self, leaf: Leaf, subject: _Subject) -> _Use:
        """Change a value and its copies, and see what happens to the record's examples."""
        if subject.baseline is None:
            subject.baseline = self._convert(subject.record, subject.record.value)
        copies = [other for other in subject.leaves if _is_copy(leaf, other)]
        for replacement in _replacements(leaf.value):
            value = subject.record.value
            for copy in (leaf, *copies):
                value = replaced(value, copy.address, replacement)
            examples = self._convert(subject.record, value)
            if examples == subject.baseline:
                continue
            decoded = self._text.decode(_sequences(examples)).lower()
            mark = self._marks[isinstance(leaf.value, str)]
            if examples and mark in decoded and not isinstance(leaf.value, bool):
                return _Use.TEXT
            if looks_encoded(leaf.value):
                return _Use.ENCODED
            text = str(leaf.value)
            is_setting = len(text) <= _SETTING_MAX_CHARS and text.isascii() and len(text.split()) == 1
            return _Use.SETTING if is_setting else _Use.TEXT
        return _Use.UNUSED

    def _convert(self, record: ChatRecord, value: Any) -> Examples:
        """Return a value's examples without truncation, or none if it is refused."""
        try:
            return self._record_format(replace(record, value=value), self._encoder, Changes(sys.maxsize))
        except ConversationError:
            return []

    @cached_property
    def _marks(self) -> list[str]:
        """The marks for a number and for a text, as they look in decoded tokens."""
        return [self._text.round_trip(mark).strip().lower() for mark in (str(_NUMBER_MARK), _MARK)]


def _sequences(examples: Examples) -> list[list[int]]:
    return [sequence.tokens for example in examples for sequence in example]


def _column_of(leaf: Leaf) -> str:
    return leaf.address[0] if isinstance(leaf.address[0], str) else leaf.path.partition(".")[0]


def _replacements(value: str | float) -> tuple[Any, ...]:
    if isinstance(value, bool):
        return (not value, value)  # The second changes only the same flag of other messages.
    # A small vocabulary may drop the mark, and a limit may matter only if it is lowered.
    return (f"{_MARK} {value} {_MARK}", value + value) if isinstance(value, str) else (_NUMBER_MARK, 0)


def _is_copy(leaf: Leaf, other: Leaf) -> bool:
    """Return whether two leaves must change together, as the shared prompt in both answers of a pair does."""
    if other.is_key or len(leaf.address) < 3 or other.address[-1] != leaf.address[-1]:
        return False
    if isinstance(leaf.value, bool):  # Some formats put a flag on every message, where only the answers' count.
        return other.path == leaf.path
    return other.address[0] != leaf.address[0] and other.role == leaf.role != "" and other.value == leaf.value


def _is_type_tag(leaf: Leaf) -> bool:
    """Return whether a leaf is a tag that every tool has, and that therefore tells a model nothing."""
    return leaf.address[-1] == "type" and leaf.value in ("function", "object")
