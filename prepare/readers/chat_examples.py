"""Converts one record into token sequences for training, and records every change made to it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from ...protocol.limits.compute import SEQUENCE_MAX
from ..datasets.class_checks import NOT_AVAILABLE
from .chat_forms import ChatTranscript, ConversationError, is_text, parse_conversation, parse_text
from .chat_masks import LabelColumn
from .chat_records import ChatRecord
from .chat_template import IGNORED, NO_END, ChatEncoder, Example
from .record_decoding import SUSPICIOUS_IF_IN_ALL

# Each tuple holds the sequences that a loss needs together, such as a preference pair.
Examples = list[tuple[Example, ...]]
RecordFormat = Callable[[ChatRecord, ChatEncoder, "Changes"], Examples]
"""A function that converts one record into training examples. It raises ConversationError for a bad record."""
_PLACES_SHOWN = 5
_FINDINGS_MAX = 48  # Further columns and keys are counted together.


def supervised_examples(record: ChatRecord, encoder: ChatEncoder, changes: Changes) -> Examples:
    """Convert a conversation or a plain text into examples. This is the default `RecordFormat`."""
    if is_text(record.value):
        return [(example,) for example in _text_windows(record, encoder, changes)]
    conversation = parse_conversation(record.value)
    changes.count(record, "conversation", [conversation])
    changes.labels.add(conversation.label, [message["content"] for message in conversation.messages], record.place)
    return [
        (example,)
        for example in truncate_examples(encode_conversation(conversation, record, encoder, changes), record, changes)
    ]


def _text_windows(record: ChatRecord, encoder: ChatEncoder, changes: Changes) -> list[Example]:
    """Split a text into windows that overlap by one token, so that every token is predicted exactly once."""
    text = parse_text(record.value)
    changes.count(record, "text", text)
    tokens = encoder.plain("", text).tokens if text.strip() else []
    length = changes.length or SEQUENCE_MAX
    changes.add(_NO_TEXT, record, len(tokens) < 2)
    changes.add(_MISSING_TEXT, record, text.strip() in NOT_AVAILABLE - {""})
    changes.add(NO_END, record, not encoder.has_end_token)
    changes.add(_WINDOWS, record, len(tokens) > length)
    changes.longest = max(changes.longest, len(tokens))
    changes.uncut = [tokens] if len(tokens) > length else None
    windows = (tokens[first : first + length] for first in range(0, len(tokens) - 1, length - 1))
    return [Example(window, window) for window in windows]


def encode_conversation(
    conversation: ChatTranscript,
    record: ChatRecord,
    encoder: ChatEncoder,
    changes: Changes,
    alternatives: Sequence[ChatTranscript] = (),
) -> list[Example]:
    """Tokenize a conversation with the chat template, and note what was changed. Raises ConversationError."""
    original, calls_converted = encoder.adapt_calls(conversation)
    conversation = encoder.without_repeats(original)
    is_formatted = encoder.special.is_formatted(original)
    examples = encoder.encode(conversation, alternatives)
    answers = [conversation.messages[index] for index in conversation.answers]
    changes.add(REPEATED, record, conversation.messages != original.messages)
    changes.add(_FORMATTED, record, is_formatted)
    changes.add(_SPECIAL, record, not is_formatted and encoder.special.found_in(conversation))
    changes.add(_CONVERTED, record, calls_converted)
    add_encoding_notes(examples, record, changes)
    changes.add(_PLAIN, record, not encoder.has_template)
    changes.add(_TRAILING, record, conversation.messages[-1]["role"] != "assistant")
    changes.add(_SPLIT, record, len(examples) > 1)
    changes.add(
        _EMPTY, record, any("tool_calls" not in message and not message["content"].strip() for message in answers)
    )
    prompts = [message["content"].strip() for message in conversation.messages if message["role"] == "user"]
    changes.add(_NO_PROMPT, record, "" in prompts)
    texts = {*prompts, *((message["content"] or "").strip() for message in answers)}
    changes.add(_MISSING, record, bool(texts & (NOT_AVAILABLE - {""})))
    return examples


def add_encoding_notes(examples: Sequence[Example], record: ChatRecord, changes: Changes) -> None:
    """Report what the encoder has noted about a record's examples."""
    for note in (note for example in examples for note in example.notes):
        changes.add(note.replace("{", "{{").replace("}", "}}"), record, True)


def truncate_examples(
    examples: list[Example], record: ChatRecord, changes: Changes, *, is_pair: bool = False
) -> list[Example]:
    """Cut each example after its last whole answer that fits, and drop those without one. Raises ConversationError.

    An answer without its stop token would teach the model not to stop. A pair is kept only if no answer loses anything.
    """
    length = changes.length
    longest = max(len(example.tokens) for example in examples)
    if length is None and longest > SEQUENCE_MAX:
        raise ConversationError(f" has {longest} tokens", f"give a maximum length of up to {SEQUENCE_MAX}")
    if not all(_is_trainable(example.labels) for example in examples):
        raise ConversationError(" has no answer to learn", "add an assistant's message that is not empty")
    if length is None or longest <= length:
        return examples
    answer_ends = [_answer_ends(example.labels) for example in examples]
    loses_answer = any(ends[-1] > length for ends in answer_ends)
    kept = []
    for example, ends in zip(examples, answer_ends, strict=True):
        if len(example.tokens) <= length:
            kept.append(example)
        elif end := max((end for end in ends if end <= length), default=0):
            kept.append(Example(example.tokens[:end], example.labels[:end], answers=example.answers))
    if is_pair and loses_answer:
        kept = []
    changes.longest = max(changes.longest, longest)
    changes.uncut = [example.tokens for example in examples]
    changes.add(SKIPPED, record, not kept)
    changes.add(_TRUNCATED, record, bool(kept) and loses_answer)
    if not kept:
        needed = max(ends[-1] for ends in answer_ends) if is_pair else min(ends[0] for ends in answer_ends)
        changes.shortest_needed = min(needed, changes.shortest_needed or needed)
    return kept


def _answer_ends(labels: Sequence[int]) -> list[int]:
    """Return the position after each answer, which is a run of labelled tokens."""
    return [
        end
        for end in range(2, len(labels) + 1)
        if labels[end - 1] != IGNORED and (end == len(labels) or labels[end] == IGNORED)
    ]


def _is_trainable(labels: Sequence[int]) -> bool:
    """Return whether any token has a label. The first does not count, because it is never predicted."""
    return any(label != IGNORED for label in labels[1:])


SKIPPED = "left out, because no whole answer fits into {length} tokens; the longest has {longest}"
_TRUNCATED = "cut after the last whole answer that fits into {length} tokens; the longest has {longest}"
_WINDOWS = "split into consecutive examples of up to {length} tokens; the longest has {longest}"
_NO_ROLE = "columns without a role are not used"
_NO_TEXT = "left out, because the text is empty"
_MISSING_TEXT = "trained on a text that looks like a missing value, such as NA or nan"
_SPLIT = (
    "split into several examples that repeat the history, because the chat template writes an earlier answer or its "
    "prompt differently once the conversation continues"
)
_CONVERTED = "tool call arguments converted between JSON text and objects, to the kind that the chat template takes"
_PLAIN = "prompt, completion and end-of-text token joined as plain text, because the tokenizer has no chat template"
_TRAILING = "the messages after the last answer are not learnt"
_EMPTY = "trained on an empty answer"
_NO_PROMPT = "trained on an empty prompt"
_MISSING = "trained on a prompt or answer that looks like a missing value, such as NA or nan"
REPEATED = "a begin or end token is removed from the text, because the chat template writes its own"
_FORMATTED = "the prompt is already in the chat template's format, so the template is not applied again"
_SPECIAL = "a message contains special tokens of the chat template, which the model reads as the border of a turn"


@dataclass(slots=True)
class Changes:
    """Counts the records affected by each kind of change, and keeps the first few locations of each."""

    length: int | None
    longest: int = 0  # tokens of the longest conversation that was cut
    shortest_needed: int | None = None  # The least length that would keep one of the dropped conversations.
    is_length_chosen: bool = True  # False if `length` is the model's context, which the user has not asked to cut at.
    labels: LabelColumn = field(default_factory=LabelColumn)
    uncut: list[list[int]] | None = None  # The current record's whole sequences, if they were cut or split.
    content: str | Sequence[ChatTranscript] = ""  # The current record's text or conversations.
    _unused_columns: dict[str, None] = field(default_factory=dict)
    _total: int = 0
    _first: tuple[str, str] = ("", "")  # the kind of the first record, and its place
    _findings: dict[str, tuple[str, str]] = field(default_factory=dict)
    _counts: dict[str, int] = field(default_factory=dict)
    _last: dict[str, int] = field(default_factory=dict)
    _places: dict[str, list[str]] = field(default_factory=dict)

    def count(self, record: ChatRecord, kind: str, content: str | Sequence[ChatTranscript]) -> None:
        """Count a new record. Raises ConversationError if its kind differs from that of the first record."""
        if not self._total:
            self._first = (kind, record.place)
        first, place = self._first
        if kind != first:
            raise ConversationError(f" is a {kind}, and {place} is a {first}", "train on one kind of record at a time")
        self._total += 1
        self.uncut = None
        self.content = content

    def add(self, change: str, record: ChatRecord, applies: bool) -> None:
        """Record that `change` affects the current record, if `applies`. A record counts once per change."""
        if applies and self._last.get(change) != self._total:
            self._last[change] = self._total
            self._counts[change] = self._counts.get(change, 0) + 1
            if self._counts[change] <= _PLACES_SHOWN:
                self._places.setdefault(change, []).append(record.place)

    def affects_current(self, change: str) -> bool:
        """Return whether `change` was added for the current record."""
        return self._last.get(change) == self._total

    def context_problem(self) -> str:
        """Return why the source cannot be trained on, if the model's context takes answers from most records."""
        count = sum(self._counts.get(change, 0) for change in (SKIPPED, _TRUNCATED))
        if self.is_length_chosen or 2 * count <= self._total:
            return ""
        problem = f"{count} of {self._total} {self._first[0]}s would lose answers beyond the model's context"
        return f"{problem} of {self.length} tokens; the longest has {self.longest}"

    def places(self, change: str) -> str:
        return ", ".join(self._places[change]) + (", …" if self._counts[change] > _PLACES_SHOWN else "")

    def add_finding(self, problem: str, name: str, record: ChatRecord) -> None:
        """Record a problem of the current record. `name` is the column or key that has it, or "" for the record."""
        if f"{problem}: {name}" not in self._findings and len(self._findings) >= _FINDINGS_MAX:
            name = name and "others"
        self._findings[f"{problem}: {name}"] = (problem, name)
        self.add(f"{problem}: {name}", record, True)

    def add_unused_column(self, name: str, record: ChatRecord) -> None:
        """Record a column without a role. All of them share one note, whichever records fill them."""
        if name not in self._unused_columns and len(self._unused_columns) <= _FINDINGS_MAX:
            self._unused_columns[name if len(self._unused_columns) < _FINDINGS_MAX else "others"] = None
            self._findings[_NO_ROLE] = (_NO_ROLE, ", ".join(self._unused_columns))
        self.add(_NO_ROLE, record, True)

    def notes(self) -> tuple[str, ...]:
        """Return a sentence for each kind of change. Columns with one problem in the same records share a sentence."""
        names_by_note = dict[str, list[str]]()
        for change, count in self._counts.items():
            problem, name = self._findings.get(change) or (self._describe(change), "")
            if problem in SUSPICIOUS_IF_IN_ALL and count < self._total:
                continue
            note = f"{count} of {self._total} {self._first[0]}s ({self.places(change)}): {problem}"
            names_by_note.setdefault(note, []).append(name)
        return tuple(f"{note}: {', '.join(names)}" if any(names) else note for note, names in names_by_note.items())

    def _describe(self, change: str) -> str:
        return change.format(length=self.length or SEQUENCE_MAX, longest=self.longest)
