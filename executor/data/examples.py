"""Examples as they enter a node: a safetensors blob with a column for each input of a program, one row an example.

A blob is checked against the program before any of it is computed with. What does not fit is a LocalError that names
the column and the fix, because the requester packed the wrong dataset for the model. It may be larger than any memory:
rows are read from the disk when a batch takes them. Who needs few of them, as a juror, has them brought by then.

Training data may also hold a batch plan (`plan.py`), which is read in the same way.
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

Bring = Callable[[Collection[int]], None]
"""Fetches chunks of a blob that is here in part, and returns when they can be read."""


@dataclass(frozen=True, slots=True)
class Examples:
    """Columns of the right form, as read-only views."""

    columns: Mapping[str, Array]
    called: str  # by refusals
    _ranges: Mapping[str, tuple[Range, ...]]
    _starts: Mapping[str, int]  # where each column begins in its blob
    _bring: Bring | None
    _here: set[int] = field(default_factory=set)
    plan: Examples | None = None
    """The batch plan as one column, with a row for each batch of all its epochs."""
    plan_epochs: int = 0

    def __len__(self) -> int:
        return len(next(iter(self.columns.values())))

    def need(self, rows: NDArray[np.int64]) -> None:
        """Return when these rows are here. Raises LocalError when there is something wrong with them."""
        if self._bring is None:
            return
        if missing := sorted(set(self._chunks(rows)) - self._here):
            self._bring(missing)
            self._here.update(missing)
        for name, column in self.columns.items():
            self._check(name, column[rows], rows)

    def _chunks(self, rows: NDArray[np.int64]) -> Iterator[int]:
        for name, column in self.columns.items():
            size = column.nbytes // len(column)
            start = self._starts[name]
            for row in rows.tolist():
                first = start + row * size
                yield from range(first // CHUNK_BYTES, -(-(first + size) // CHUNK_BYTES))

    def fetched_bytes(self, stretches: int, rows: int) -> int:
        """At most so many are fetched for some stretches of rows, wherever they lie."""
        sizes = [column.nbytes for column in self.columns.values()]
        ends = 2 * CHUNK_BYTES
        parts = (min(size + ends, stretches * (rows * size // len(self) + ends)) for size in sizes)
        return min(sum(sizes), sum(parts))

    def check(self) -> None:
        """Look at every number, a piece at a time. Raises LocalError for the first one that cannot be learnt from."""
        for name, column in self.columns.items():
            for piece in in_pieces(column):
                self._check(name, column[piece], np.arange(piece.start, piece.stop))

    def _check(self, name: str, values: Array, rows: NDArray[np.int64]) -> None:
        """`values` are those of `rows`."""
        if values.dtype.kind == "f" and not np.isfinite(values).all():
            first = rows[_first(~np.isfinite(values))]
            _refuse(f"{self.called}.{name}", f"holds NaN or infinity, first in example {first}", "clean the dataset")
        if values.dtype.kind == "b" and values.view(np.uint8).max(initial=0) > 1:
            _refuse(f"{self.called}.{name}", "has boolean values other than 0 and 1", "import the dataset again")
        for limit in self._ranges.get(name, ()):
            self._check_range(name, values[:, *limit.picked], rows, limit)

    def _check_range(self, name: str, values: Array, rows: NDArray[np.int64], limit: Range) -> None:
        wrong = (values < 0) | (values >= limit.limit)
        if limit.ignored is not None:
            wrong &= values != limit.ignored
        if wrong.any():
            at = _first(wrong)
            message = f"holds {values[at][wrong[at]].flat[0]}, and there are {limit.limit} {limit.what}"
            fix = f"number them from 0 to {limit.limit - 1}"
            _refuse(f"{self.called}.{name}", f"{message}, first in example {rows[at]}", fix)


def _first(wrong: Array) -> int:
    """The first row with something wrong in it."""
    return int(np.flatnonzero(wrong.reshape(len(wrong), -1).any(axis=1))[0])


def read_examples(
    blob: bytes | memoryview,
    document: ProgramDocument,
    graph: Graph,
    *,
    part: Literal["train", "validation", ""],
    bring: Bring | None = None,
) -> Examples:
    """Read one blob and check that the graph can take its rows; with `bring`, when they are needed. Raises LocalError
    with field 'data.<part>…'; data that is only used has no part."""
    field = f"data.{part}".rstrip(".")
    if len(blob) > DATASET_MAX_BYTES:
        _refuse(field, f"has {len(blob)} bytes", f"at most {DATASET_MAX_BYTES}")
    try:
        columns = read_tensors(blob, TENSOR_HEADER_MAX_BYTES)
    except BadTensors as error:
        _refuse(field, str(error), "import the dataset again")
    begin = np.frombuffer(blob, np.uint8).ctypes.data
    starts = {name: column.ctypes.data - begin for name, column in columns.items()}
    planned = part == "train" and all(one.name != PLAN for one in graph.inputs)
    plan = columns.pop(PLAN, None) if planned else None
    if part == "train" and plan is None and document.other_shapes:
        _refuse(field, "has no batch plan, but the captured graph has several batch shapes", "capture it again")
    graphs = (graph, *(document.other_shapes or ())) if plan is not None else (graph,)
    for one in graphs:
        _check_form(columns, one, field, padded=plan is not None)
    examples = Examples(
        {one.name: columns[one.name] for one in graph.inputs},
        field,
        input_ranges(document, graph),
        starts,
        bring,
    )
    if bring is None:
        examples.check()
    return examples if plan is None else _with_plan(examples, plan, graphs)


def _with_plan(examples: Examples, plan: Array, graphs: tuple[Graph, ...]) -> Examples:
    width = 1 + max(graph.inputs[0].shape[0] for graph in graphs)
    if plan.dtype != np.int32 or plan.ndim != 3 or plan.shape[2] != width or not plan.size:
        message = f"is {type_name(plan)} {list(plan.shape)}, not int32 [epochs, batches, {width}]"
        _refuse(f"{examples.called}.{PLAN}", message, "capture it again")
    ranges = (
        Range(len(graphs), None, "shapes of batch", (slice(1),)),
        Range(len(examples), None, "examples", (slice(1, None),)),
    )
    batches = replace(examples, columns={PLAN: plan.reshape(-1, width)}, _ranges={PLAN: ranges})
    if examples._bring is None:
        batches.check()
    return replace(examples, plan=batches, plan_epochs=len(plan))


def _check_form(columns: Mapping[str, Array], graph: Graph, field: str, *, padded: bool) -> None:
    """Whether these columns are the graph's inputs. `padded`: the graph may take only the start of each example."""
    wanted = [one.name for one in graph.inputs]
    if set(columns) != set(wanted):
        found = ", ".join(ascii(name[:40]) for name in sorted(columns)[:4])
        _refuse(field, f"holds {found or 'nothing'}, not {', '.join(wanted)}", "import the dataset again")
    lengths = {len(column) if column.ndim else 0 for column in columns.values()}
    if len(lengths) > 1 or not 1 <= min(lengths) <= EXAMPLES_MAX:
        _refuse(field, f"has columns of {sorted(lengths)} rows", f"as many in each, from 1 to {EXAMPLES_MAX}")
    for one in graph.inputs:
        _check_column(columns[one.name], one, f"{field}.{one.name}", padded=padded)


def _refuse(field: str, message: str, fix: str) -> NoReturn:
    raise LocalError(message, field=field, fix=fix)


def _check_column(column: Array, wanted: Input, field: str, *, padded: bool) -> None:
    have = list(column.shape[1:])
    want = list(wanted.shape[1:])
    if len(have) != len(want) or not all(map(operator.ge if padded else operator.eq, have, want)):
        _refuse(
            field,
            f"has examples of shape {have}, but the model expects {want}",
            "use the data that the model was captured with",
        )
    if type_name(column) != wanted.dtype:
        _refuse(field, f"is {type_name(column)}, but the model expects {wanted.dtype}", f"store it as {wanted.dtype}")
