"""Reads and validates the dataset that a node receives: a safetensors blob with one column per graph input.

The blob is checked against the graph before use. A mismatch means that the buyer packed the wrong dataset, and raises a
LocalError that names the column and the fix. The blob may be larger than memory, since rows are read from disk as
batches need them. A juror needs few rows, and downloads only those.

Training data may also contain a batch plan (see `plan.py`), which is read in the same way.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal, NoReturn

import numpy as np
from numpy.typing import NDArray

from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.errors import LocalError
from ...protocol.limits.compute import TENSOR_HEADER_MAX_BYTES
from ..limits import DATASET_MAX_BYTES, EXAMPLES_MAX
from ..program.document import Graph, Input, ProgramDocument
from ..program.ranges import Range, input_ranges
from .columns import PLAN
from .scratch import in_pieces
from .tensors import Array, BadTensors, read_tensors, type_name

FetchChunks = Callable[[Collection[int]], None]
"""A callback that fetches the given chunks of a partly downloaded blob, and blocks until they are readable."""


@dataclass(frozen=True, slots=True)
class Examples:
    """Read-only views of a dataset's columns. Rows of a partly downloaded blob are fetched and checked on demand."""

    columns: Mapping[str, Array]
    error_field: str  # the field name for errors
    _ranges: Mapping[str, tuple[Range, ...]]
    _starts: Mapping[str, int]  # where each column begins in its blob
    _fetch_chunks: FetchChunks | None
    _fetched_chunks: set[int] = field(default_factory=set)
    plan: Examples | None = None
    """The batch plan as one column, with a row for each batch of all its epochs."""
    plan_epochs: int = 0

    def __len__(self) -> int:
        return len(next(iter(self.columns.values())))

    def need(self, rows: NDArray[np.int64]) -> None:
        """Fetch and validate `rows` if the blob is incomplete. Raises LocalError for invalid values."""
        if self._fetch_chunks is None:
            return
        if missing := sorted(set(self._chunks(rows)) - self._fetched_chunks):
            self._fetch_chunks(missing)
            self._fetched_chunks.update(missing)
        for name, column in self.columns.items():
            self._check(name, column[rows], rows)

    def _chunks(self, rows: NDArray[np.int64]) -> Iterator[int]:
        for name, column in self.columns.items():
            size = column.nbytes // len(column)
            start = self._starts[name]
            for row in rows.tolist():
                first = start + row * size
                yield from range(first // CHUNK_BYTES, -(-(first + size) // CHUNK_BYTES))

    def fetched_bytes(self, range_count: int, rows: int) -> int:
        """Return an upper bound on the download for `range_count` ranges of `rows` consecutive rows each."""
        sizes = [column.nbytes for column in self.columns.values()]
        margin = 2 * CHUNK_BYTES
        parts = (min(size + margin, range_count * (rows * size // len(self) + margin)) for size in sizes)
        return min(sum(sizes), sum(parts))

    def check(self) -> None:
        """Validate all values, in chunks. Raises LocalError for the first invalid one."""
        for name, column in self.columns.items():
            for piece in in_pieces(column):
                self._check(name, column[piece], np.arange(piece.start, piece.stop))

    def _check(self, name: str, values: Array, rows: NDArray[np.int64]) -> None:
        """Validate `values`, which are the given `rows` of column `name`."""
        if values.dtype.kind == "f" and not np.isfinite(values).all():
            first = rows[_first_flagged_row(~np.isfinite(values))]
            _refuse(
                f"{self.error_field}.{name}", f"holds NaN or infinity, first in example {first}", "clean the dataset"
            )
        if values.dtype.kind == "b" and values.view(np.uint8).max(initial=0) > 1:
            _refuse(f"{self.error_field}.{name}", "has boolean values other than 0 and 1", "import the dataset again")
        for limit in self._ranges.get(name, ()):
            self._check_range(name, values[:, *limit.picked], rows, limit)

    def _check_range(self, name: str, values: Array, rows: NDArray[np.int64], limit: Range) -> None:
        is_invalid = (values < 0) | (values >= limit.limit)
        if limit.ignored is not None:
            is_invalid &= values != limit.ignored
        if is_invalid.any():
            row = _first_flagged_row(is_invalid)
            message = f"holds {values[row][is_invalid[row]].flat[0]}, and there are {limit.limit} {limit.what}"
            fix = f"number them from 0 to {limit.limit - 1}"
            _refuse(f"{self.error_field}.{name}", f"{message}, first in example {rows[row]}", fix)


def _first_flagged_row(is_invalid: Array) -> int:
    """Return the index of the first row in which the mask has a True value."""
    return int(np.flatnonzero(is_invalid.reshape(len(is_invalid), -1).any(axis=1))[0])


def read_examples(
    blob: bytes | memoryview,
    document: ProgramDocument,
    graph: Graph,
    *,
    part: Literal["train", "validation", ""],
    fetch_chunks: FetchChunks | None = None,
) -> Examples:
    """Parse a dataset blob and check it against `graph`.

    With `fetch_chunks`, values are checked when they are fetched. `part` names the split, and is empty for prediction
    data. Raises LocalError with a field that starts with 'data.<part>'.
    """
    field = f"data.{part}".rstrip(".")
    if len(blob) > DATASET_MAX_BYTES:
        _refuse(field, f"has {len(blob)} bytes", f"at most {DATASET_MAX_BYTES}")
    try:
        columns = read_tensors(blob, TENSOR_HEADER_MAX_BYTES)
    except BadTensors as error:
        _refuse(field, str(error), "import the dataset again")
    base_address = np.frombuffer(blob, np.uint8).ctypes.data
    starts = {name: column.ctypes.data - base_address for name, column in columns.items()}
    may_have_plan = part == "train" and all(spec.name != PLAN for spec in graph.inputs)
    plan = columns.pop(PLAN, None) if may_have_plan else None
    if part == "train" and plan is None and document.other_shapes:
        _refuse(field, "has no batch plan, but the captured graph has several batch shapes", "capture it again")
    graphs = (graph, *(document.other_shapes or ())) if plan is not None else (graph,)
    for shape_graph in graphs:
        _check_columns(columns, shape_graph, field, padded=plan is not None)
    examples = Examples(
        {spec.name: columns[spec.name] for spec in graph.inputs},
        field,
        input_ranges(document, graph),
        starts,
        fetch_chunks,
    )
    if fetch_chunks is None:
        examples.check()
    return examples if plan is None else _with_plan(examples, plan, graphs)


def _with_plan(examples: Examples, plan: Array, graphs: tuple[Graph, ...]) -> Examples:
    width = 1 + max(graph.inputs[0].shape[0] for graph in graphs)
    if plan.dtype != np.int32 or plan.ndim != 3 or plan.shape[2] != width or not plan.size:
        message = f"is {type_name(plan)} {list(plan.shape)}, not int32 [epochs, batches, {width}]"
        _refuse(f"{examples.error_field}.{PLAN}", message, "capture it again")
    ranges = (
        Range(len(graphs), None, "shapes of batch", (slice(1),)),
        Range(len(examples), None, "examples", (slice(1, None),)),
    )
    batches = replace(examples, columns={PLAN: plan.reshape(-1, width)}, _ranges={PLAN: ranges})
    if examples._fetch_chunks is None:
        batches.check()
    return replace(examples, plan=batches, plan_epochs=len(plan))


def _check_columns(columns: Mapping[str, Array], graph: Graph, field: str, *, padded: bool) -> None:
    """Check that the columns match the graph's inputs. With `padded`, examples may be longer than the inputs."""
    input_names = [spec.name for spec in graph.inputs]
    if set(columns) != set(input_names):
        column_names = ", ".join(ascii(name[:40]) for name in sorted(columns)[:4])
        _refuse(field, f"holds {column_names or 'nothing'}, not {', '.join(input_names)}", "import the dataset again")
    lengths = {len(column) if column.ndim else 0 for column in columns.values()}
    if len(lengths) > 1 or not 1 <= min(lengths) <= EXAMPLES_MAX:
        _refuse(
            field,
            f"has columns of {sorted(lengths)} rows",
            f"give all columns the same number of rows, from 1 to {EXAMPLES_MAX}",
        )
    for spec in graph.inputs:
        _check_column(columns[spec.name], spec, f"{field}.{spec.name}", padded=padded)


def _refuse(field: str, message: str, fix: str) -> NoReturn:
    raise LocalError(message, field=field, fix=fix)


def _check_column(column: Array, spec: Input, field: str, *, padded: bool) -> None:
    actual_shape = list(column.shape[1:])
    expected_shape = list(spec.shape[1:])
    if len(actual_shape) != len(expected_shape) or not all(
        map(operator.ge if padded else operator.eq, actual_shape, expected_shape)
    ):
        _refuse(
            field,
            f"has examples of shape {actual_shape}, but the model expects {expected_shape}",
            "use the data that the model was captured with",
        )
    if type_name(column) != spec.dtype:
        _refuse(field, f"is {type_name(column)}, but the model expects {spec.dtype}", f"store it as {spec.dtype}")
