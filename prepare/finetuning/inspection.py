"""Shows what a fine-tuning would learn from its data. It uses training's readers, but continues after a bad record."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from ...executor.data.columns import IGNORED, Columns
from ...executor.limits import EXAMPLES_MAX
from ...protocol.errors import LocalError
from ..datasets.problem_groups import valid_unicode
from ..jobs.preview import Runs, decoded_runs
from ..readers.chat_records import learnt_records
from ..readers.chat_template import Example
from ..readers.chats import RecordEncoder
from ..readers.load import has_records
from ..readers.opening import opened
from ..readers.table_kinds import VALUES_ADVICE, source_kind
from ..spec import FinetuneSpec
from .base_model import BaseModel
from .data_report import DataReport, Lengths, Sample
from .lora import length_limit, set_template, tokenize_source
from .objectives import ObjectiveChoice
from .starting_adapter import starting_point
from .table_head import table_head

SAMPLES_MAX = 20
HISTOGRAM_BINS_MAX = 32
REPORT_INTERVAL_S = 0.25
_TOKENIZER_SETTINGS = ("model", "revision", "adapter", "chat_template", "system")


class Inspector:
    """Holds the tokenizer of a fine-tuning, to inspect any number of sources. The constructor raises LocalError."""

    def __init__(self, spec: FinetuneSpec) -> None:
        self._spec = spec
        name, settings, adapter = starting_point(spec.value("model"), spec)
        self._base = BaseModel(name, settings.revision or None)
        self._tokenizer = self._base.tokenizer() if adapter is None else adapter.saved.load_tokenizer(self._base)
        set_template(self._tokenizer, settings)

    def suits(self, spec: FinetuneSpec) -> bool:
        """Return whether `spec` uses the same tokenizer."""
        return all(getattr(spec, name) == getattr(self._spec, name) for name in _TOKENIZER_SETTINGS)

    def reports(self, spec: FinetuneSpec) -> Iterator[DataReport]:
        """Yield the growing report several times a second, and finally the complete one. Raises LocalError."""
        length = length_limit(spec.max_length or None, self._base.context)
        report = DataReport(self._base.config.model_type, self._base.context, bool(self._tokenizer.chat_template))
        if not spec.data:
            yield report
            return
        scan = _Scan(spec, self._tokenizer, length, report)
        reported_s = time.monotonic()
        try:
            for number, _ in enumerate(scan.steps(), 1):
                if number == SAMPLES_MAX or time.monotonic() - reported_s >= REPORT_INTERVAL_S:
                    yield scan.summary()
                    reported_s = time.monotonic()
        except LocalError as error:
            report.add_problem(error)
        yield scan.summary()


class _Scan:
    """One pass over a source, which fills a report."""

    def __init__(self, spec: FinetuneSpec, tokenizer: Any, length: int, report: DataReport) -> None:
        self._source = spec.value("data")
        self._tokenizer = tokenizer
        self._length = length
        self._report = report
        self._choice = ObjectiveChoice(spec)
        self._encoder = RecordEncoder(self._source, tokenizer, length, self._choice, self._choice.rules)
        self._length_counts = Counter[int]()

    def steps(self) -> Iterator[None]:
        """Check one record per step. Raises LocalError for an error of the whole source."""
        try:
            with opened(self._source) as content:
                is_text = has_records(content, self._tokenizer, self._choice.rules)
                yield from self._records(content) if is_text else self._token_rows(content)
        except LocalError:
            self._report.is_aborted = True
            raise
        if not self._report.problem_count:
            self._encoder.check_learnable(self._report.examples)

    def summary(self) -> DataReport:
        self._report.objective = self._choice.objective.title
        self._report.lengths = _lengths(self._length_counts) if self._length_counts else None
        self._report.notes = list(map(valid_unicode, self._encoder.notes()))
        if self._report.holds_values:
            self._report.notes.insert(0, f"a language model learns little from this table; {VALUES_ADVICE}")
        self._report.skipped_count = sum(group.count for group in self._encoder.skipped)
        return self._report

    def _records(self, content: Any) -> Iterator[None]:
        rules = self._choice.rules
        self._report.table = table_head(content, rules)
        self._report.holds_values = source_kind(content) == "values"
        on_bad_line = self._encoder.reject if rules.skips_invalid else self._report.add_problem
        for record in rules.checked(learnt_records(content, rules.roles, on_bad_line), self._source, asks=True):
            try:
                examples = self._encoder.encode(record)
            except LocalError as error:
                self._report.add_problem(error)
            else:
                for example in examples:
                    self._add(record.place, example)
            yield

    def _token_rows(self, content: Any) -> Iterator[None]:
        """Read data that is already tokenized. Whatever follows a row's last label counts as padding."""
        columns = tokenize_source(content, self._tokenizer, self._length, self._choice)
        assert isinstance(columns, Columns)
        for row in range(columns.rows):
            sequences = []
            tokens = np.atleast_2d(columns["input_ids"][row])
            labels = np.atleast_2d(columns["labels"][row])
            if tokens.shape != labels.shape or tokens.dtype.kind not in "iu":
                raise columns.refusal("does not have token ids with one label each", "tokenize it again")
            if tokens.min() < 0 or tokens.max() > np.iinfo(np.int32).max:
                raise columns.refusal("has numbers that cannot be token ids", "tokenize it again")
            for ids, targets in zip(tokens, labels, strict=True):
                end = np.flatnonzero(targets != IGNORED).max(initial=0) + 1
                sequences.append(Example(ids[:end].tolist(), targets[:end].tolist()))
            self._add(columns.place(row), sequences)
            yield

    def _add(self, place: str, sequences: Sequence[Example]) -> None:
        report = self._report
        if report.examples == EXAMPLES_MAX:
            raise LocalError(f"has over {EXAMPLES_MAX} examples", fix="split it")
        lengths = [len(sequence.tokens) for sequence in sequences]
        tokens = sum(lengths)
        # Nothing predicts the first token of a sequence.
        trained_tokens = tokens - sum(1 + sequence.labels[1:].count(IGNORED) for sequence in sequences)
        self._length_counts.update(lengths)
        report.examples += 1
        report.tokens += tokens
        report.trained_tokens += trained_tokens
        if len(report.samples) < SAMPLES_MAX:
            report.samples.append(Sample(place, tokens, trained_tokens, self._decode(sequences)))
        if report.longest_sample is None or tokens > report.longest_sample.tokens:
            report.longest_sample = Sample(place, tokens, trained_tokens, self._decode(sequences))

    def _decode(self, sequences: Sequence[Example]) -> dict[str, Runs]:
        rows = ({"input_ids": np.array(sequence.tokens), "labels": np.array(sequence.labels)} for sequence in sequences)
        names = self._choice.objective.sequences or ("",)
        return {name: decoded_runs(row, self._tokenizer) for name, row in zip(names, rows, strict=False)}


def _lengths(counts: Counter[int]) -> Lengths:
    lengths, weights = np.array(sorted(counts.items())).T
    shortest = int(lengths[0])
    longest = int(lengths[-1])
    median = int(lengths[np.searchsorted(weights.cumsum(), weights.sum() / 2)])
    width = (longest - shortest) // HISTOGRAM_BINS_MAX + 1
    histogram = np.bincount((lengths - shortest) // width, weights)
    return Lengths(shortest, median, longest, width, [int(count) for count in histogram])
