"""The entry point for data: tells what a source is, and has it read.

Packages that only some users have are never imported to find out: whoever brings a table of pandas has imported pandas.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from ..datasets.dataset import MANIFEST, Dataset
from ..datasets.joining import join
from ..datasets.notes import warn
from ..datasets.targets import chosen
from ..datasets.token_examples import TokenExamples
from ..ipfs.uri import is_ipfs
from .arrays import bunch_columns, columns_of, digits
from .chat_examples import RecordFormat
from .chats import chat_pieces, chat_tokens, is_chats
from .csv import csv_pieces
from .examples import example_pieces
from .folders import folder_pieces
from .ipfs import downloaded, ipfs_pieces
from .loaders import loader_columns
from .npz import npy_pieces, npz_pieces
from .parquet import parquet_pieces
from .reading import Reading as Reading
from .tables import arrow_pieces, has_transform, hugging_face_pieces, pandas_pieces, splits_of
from .text import text_pieces

_FILES: dict[str, Callable[[Path, Reading], Iterator[Columns]]] = {
    ".csv": lambda path, reading: csv_pieces(path, reading.keep, reading.categorical, reading.learnt),
    ".tsv": lambda path, reading: csv_pieces(path, reading.keep, reading.categorical, reading.learnt),
    ".parquet": parquet_pieces,
    ".npz": lambda path, _: npz_pieces(path),
    ".npy": lambda path, _: npy_pieces(path),
    ".txt": lambda path, reading: text_pieces(path, reading.window),
}


def load(source: Any, *, target: str | None = None, inputs: Sequence[str] | None = None, **choices: Any) -> Columns:
    """All of a source. `target` and `inputs` name columns, and make x and y of them; `choices` are those of
    Reading. Raises LocalError in the words of the source, and warns of what it changes or leaves out."""
    keep = [*inputs, *([target] if target else [])] if inputs is not None else None
    columns = join(pieces(source, Reading(**{"keep": keep, "learnt": target, **choices})), _name(source))
    warn(columns.source, columns.notes)
    return chosen(columns, target, inputs, choices.get("categorical", ()))


def load_tokens(source: Any, tokenizer: Any, length: int, record_format: RecordFormat) -> TokenExamples | Columns:
    """Read a source as `load` does, but leave conversations and texts unpadded."""
    if is_ipfs(source):
        with downloaded(str(source)) as path:
            is_text = is_chats(path, tokenizer)
            examples = chat_tokens(path, tokenizer, length, record_format) if is_text else None
    else:
        examples = chat_tokens(source, tokenizer, length, record_format) if is_chats(source, tokenizer) else None
    if examples is None:
        return load(source)
    warn(_name(source), examples.notes)
    return replace(examples, source=_name(source))


def is_indexed_dataset(source: Any) -> bool:
    """Whether the user's own code makes example `i` for `source[i]`, so that it may come out differently each time."""
    if _is(source, "datasets", "Dataset"):
        return has_transform(source)
    if isinstance(source, Sequence | Mapping | np.ndarray) or _is(source, "torch.utils.data", "IterableDataset"):
        return False
    is_torchs = _is(source, "torch.utils.data", "Dataset")
    is_table = _is(source, "pyarrow", "Table")
    return hasattr(source, "__len__") and (
        is_torchs or (hasattr(source, "__getitem__") and not is_table and not hasattr(source, "__iter__"))
    )


def transformed_splits(source: Any) -> tuple[Any, Any] | None:
    """The training and validation set of a `DatasetDict` with a transform; None for any other source."""
    if not _is(source, "datasets", "DatasetDict") or not has_transform((splits := splits_of(source))[0]):
        return None
    warn("data", splits[2])
    return splits[0], splits[1]


def pieces(source: Any, reading: Reading | None = None) -> Iterator[Columns]:
    """The same bit by bit, for what is larger than memory: all pieces have the same columns."""
    reading = reading or Reading()
    source = tuple(source) if _is_pair(source) else source
    if isinstance(source, Dataset):
        return iter([source.columns()])
    if isinstance(source, Columns):
        return iter([source])
    if is_ipfs(source):
        return ipfs_pieces(str(source), lambda path: pieces(path, reading))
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
    if _is(source, "sklearn.utils", "Bunch"):
        return iter([bunch_columns(source)])
    if _is(source, "pandas", "DataFrame"):
        return pandas_pieces(source, reading)
    if _is(source, "pyarrow", "Table"):
        return arrow_pieces(source, reading)
    if _is(source, "datasets", "Dataset") or _is(source, "datasets", "DatasetDict"):
        return hugging_face_pieces(source, reading)
    if isinstance(source, np.ndarray | tuple | Mapping) or _is(source, "torch", "Tensor"):
        return iter([columns_of(source, categorical=reading.categorical)])
    if _is(source, "torch.utils.data", "DataLoader"):
        return iter([loader_columns(source)])
    if hasattr(source, "__iter__") or (hasattr(source, "__getitem__") and hasattr(source, "__len__")):
        return example_pieces(source)
    raise LocalError(f"is {type(source).__name__}", field="data", fix="give arrays, a Dataset, a table, or a path")


def _is_pair(source: Any) -> bool:
    """Whether a list has inputs and targets, as some write it, and no two examples: those would be alike."""
    if not isinstance(source, list) or len(source) != 2 or not all(hasattr(part, "shape") for part in source):
        return False
    first, second = (tuple(part.shape) for part in source)
    return first != second and first[:1] == second[:1] != ()


def _is(source: Any, module: str, name: str) -> bool:
    kind = getattr(sys.modules.get(module), name, None)
    return isinstance(kind, type) and isinstance(source, kind)


def _name(source: Any) -> str:
    return str(source) if isinstance(source, str | Path) else "data"


def _path_pieces(source: str | Path, reading: Reading) -> Iterator[Columns]:
    if source == "digits":
        return iter([digits()])
    path = Path(source)
    if (path / MANIFEST).is_file():
        return iter([Dataset(path).columns()])
    if str(source) and path.is_dir():
        return folder_pieces(path, reading.size)
    read = _FILES.get(path.suffix.lower())
    if read is None:
        fix = f"digits, ipfs://CID, a folder of images, or a file that ends with {', '.join(_FILES)}, .jsonl, .json"
        raise LocalError("is not a dataset", field=str(source)[:80] or "data", fix=fix)
    return read(path, reading)
