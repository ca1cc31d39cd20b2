"""The entry point for reading data: detects a source's type and calls the matching reader.

Detection never imports optional packages. A user who passes a DataFrame has already imported pandas. The
readers of tables are imported when they are needed, because they import pyarrow.

A folder is read as images if it has any, except that `finetune` reads its documents. An array of bytes counts as images
only if it has their shape and range. Paths of images in a Parquet file are not followed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from ..datasets.dataset import MANIFEST, Dataset
from ..datasets.empty_rows import without_empty_rows
from ..datasets.joining import join
from ..datasets.notes import warn
from ..datasets.table_columns import formats_for_later_files
from ..datasets.targets import select_columns
from ..datasets.token_examples import TokenExamples
from .arrays import bunch_columns, columns_of, digits
from .byte_windows import text_pieces
from .chat_examples import RecordFormat
from .chats import chat_pieces, chat_tokens
from .data_file import ARROW_SUFFIXES, CSV_SUFFIXES, DATA_SUFFIXES, EXCEL_SUFFIXES, JSON_SUFFIXES, DataFile, parse_file
from .detection import is_chats, with_lookahead
from .examples import example_pieces, has_transform
from .folders import folder_pieces
from .loaders import loader_columns
from .npz import npy_pieces, npz_pieces
from .opening import is_indirect, opened
from .parts import splits_of
from .reading import ReadOptions as ReadOptions
from .record import ChatRecord
from .row_rules import NO_RULES, RowRules
from .sources import is_instance, source_label
from .split_files import SplitFiles, split_files
from .text_formats import format_of
from .values import narrowed

_PATH_MAX_CHARS = 1_024  # The gateway hides its own paths in an error only if they are whole.
_TABLE_SUFFIXES = (*CSV_SUFFIXES, *EXCEL_SUFFIXES, ".parquet", *ARROW_SUFFIXES, *JSON_SUFFIXES)
_TABLE_CLASSES = (("pandas", "DataFrame"), ("pyarrow", "Table"), ("datasets", "Dataset"), ("datasets", "DatasetDict"))


def load(source: Any, *, target: str | None = None, inputs: Sequence[str] | None = None, **options: Any) -> Columns:
    """Read a whole source.

    `target` and `inputs` name the columns that become `y` and `x`, and `options` are fields of `ReadOptions`. Warns
    about data that is changed or omitted. Raises LocalError with the location in the source.
    """
    keep = [*inputs, *([target] if target else [])] if inputs is not None else None
    options = {"keep": keep, "target_column": target, "skips_empty_rows": target is not None, **options}
    columns = join(pieces(source, ReadOptions(**options)), source_label(source))
    warn(columns.source, columns.notes)
    return select_columns(columns, target, inputs, options.get("categorical", ()))


def load_tokens(
    source: Any,
    tokenizer: Any,
    length: int,
    record_format: RecordFormat,
    rules: RowRules = NO_RULES,
    on_example: Callable[[ChatRecord], None] | None = None,
) -> TokenExamples | Columns:
    """Read a source as `load` does, but leave conversations and texts unpadded."""
    with opened(source) as content:
        if isinstance(content, str | Path):
            parse_file(content)  # Below, a bad option would pass for a bad first record.
        content = with_lookahead(content)
        if not has_records(content, tokenizer, rules):
            return load(source if is_indirect(source) else content)
        examples = chat_tokens(content, tokenizer, length, record_format, rules, on_example)
    warn(source_label(source), examples.notes)
    return replace(examples, source=source_label(source))


def has_records(content: Any, tokenizer: Any, rules: RowRules) -> bool:
    """Return whether an opened source is read as records, and not as rows of tokens."""
    try:
        return bool(rules.roles) or is_chats(content, tokenizer)
    except LocalError:  # The first record is bad. Reading it again reports or skips it.
        return True


def is_indexed_dataset(source: Any) -> bool:
    """Return whether `source[i]` runs user code, and so may give a different example each time."""
    if is_instance(source, "datasets", "Dataset"):
        return has_transform(source)
    if isinstance(source, Sequence | Mapping | np.ndarray) or is_instance(
        source, "torch.utils.data", "IterableDataset"
    ):
        return False
    is_torch_dataset = is_instance(source, "torch.utils.data", "Dataset")
    is_table = is_instance(source, "pyarrow", "Table")
    return hasattr(source, "__len__") and (
        is_torch_dataset or (hasattr(source, "__getitem__") and not is_table and not hasattr(source, "__iter__"))
    )


def transformed_splits(source: Any) -> tuple[Any, Any] | None:
    """Return the training and validation sets of a `DatasetDict` with a transform, or None for other sources."""
    if not is_instance(source, "datasets", "DatasetDict"):
        return None
    train, validation, notes = splits_of(source)
    if not has_transform(train):
        return None
    warn("data", notes)
    return train, validation


def pieces(source: Any, reading: ReadOptions | None = None) -> Iterator[Columns]:
    """Read a source in pieces that all have the same columns, so that it may be larger than memory."""
    reading = reading or ReadOptions()
    source = tuple(source) if _is_pair(source) else source
    if isinstance(source, Dataset):
        return _stored_pieces(source, reading)
    if isinstance(source, Columns):
        return iter([source])
    if is_indirect(source):
        return _indirect_pieces(source, reading)
    if reading.tokenizer is not None:
        source = with_lookahead(source)
    if is_chats(source, reading.tokenizer):
        return chat_pieces(
            source,
            reading.tokenizer,
            reading.length,
            pad_to_length=reading.pad_to_length,
            record_format=reading.record_format,
        )
    if isinstance(source, str | Path):
        return _path_pieces(source, reading)
    if is_instance(source, "sklearn.utils", "Bunch"):
        return iter([bunch_columns(source)])
    if any(is_instance(source, *name) for name in _TABLE_CLASSES):
        from .tables import table_pieces

        return table_pieces(source, reading)
    if isinstance(source, np.ndarray | tuple | Mapping) or is_instance(source, "torch", "Tensor"):
        return iter([columns_of(source, categorical=reading.categorical, keeps_digits=reading.keeps_digits)])
    if is_instance(source, "torch.utils.data", "DataLoader"):
        return iter([loader_columns(source)])
    if hasattr(source, "__iter__") or (hasattr(source, "__getitem__") and hasattr(source, "__len__")):
        return example_pieces(source)
    raise LocalError(f"is {type(source).__name__}", field="data", fix="give arrays, a Dataset, a table, or a path")


def _stored_pieces(dataset: Dataset, reading: ReadOptions) -> Iterator[Columns]:
    columns = without_empty_rows(dataset.columns()) if reading.skips_empty_rows else dataset.columns()
    return iter([columns if reading.keeps_digits else narrowed(columns)])


def _is_pair(source: Any) -> bool:
    """Return whether a list is `[inputs, targets]` rather than two examples, which would have equal shapes."""
    if not isinstance(source, list) or len(source) != 2 or not all(hasattr(part, "shape") for part in source):
        return False
    first, second = (tuple(part.shape) for part in source)
    return first != second and first[:1] == second[:1] != ()


def _indirect_pieces(source: str | Path, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the pieces of a source that must be downloaded or opened first, under the name that the user gave."""
    name = str(source)
    with opened(source) as content:
        for piece in pieces(content, replace(reading, follows_image_paths=False)):
            yield replace(piece, source=name, notes=tuple(note.replace(str(content), name) for note in piece.notes))


def _path_pieces(source: str | Path, reading: ReadOptions) -> Iterator[Columns]:
    if source == "digits":
        return iter([digits()])
    path = Path(source)
    if (path / MANIFEST).is_file():
        return _stored_pieces(Dataset(path), reading)
    if files := split_files(source):
        return _table_folder_pieces(files, reading)
    if str(source) and path.is_dir():
        return folder_pieces(path, reading.size)
    return _file_pieces(parse_file(source), reading)


def _file_pieces(file: DataFile, reading: ReadOptions) -> Iterator[Columns]:
    suffix = format_of(file)
    if suffix in _TABLE_SUFFIXES:
        from .table_files import table_file_pieces

        file_pieces = table_file_pieces(file, suffix, reading)
    elif suffix in (".npz", ".npy"):
        file_pieces = npz_pieces(file.path, reading.keeps_digits) if suffix == ".npz" else npy_pieces(file.path)
    elif suffix == ".txt":
        file_pieces = text_pieces(file, reading.window)
    else:
        suffixes = ", ".join((*_TABLE_SUFFIXES, ".npz", ".npy", ".txt", *DATA_SUFFIXES))
        fix = (
            "digits, a name from `cyxnode data ls`, ipfs://CID, OWNER/NAME on Hugging Face, a folder or its ZIP, "
            f"or a file that ends with {suffixes}"
        )
        raise LocalError("is not a dataset", field=file.name[:_PATH_MAX_CHARS] or "data", fix=fix)
    return (
        replace(piece, notes=(*piece.notes, *notes)) if (notes := file.encoding_notes) else piece
        for piece in file_pieces
    )


def _table_folder_pieces(files: SplitFiles, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a folder's tables. A column's class names or numbers in one file are read alike in the later ones."""
    for number, file in enumerate(map(parse_file, (*files.train, *files.validation))):
        for piece in _file_pieces(file, reading):
            held_out = piece.rows if number >= len(files.train) else 0
            yield replace(piece, held_out=held_out, notes=(files.note, *piece.notes))
            formats = formats_for_later_files(piece, piece.keys() - piece.classes.keys())
            earlier_formats = {name: earlier for name, earlier in reading.number_formats.items() if earlier}
            reading = replace(reading, number_formats={**formats, **earlier_formats}, earlier_classes=[*piece.classes])
