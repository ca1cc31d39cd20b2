"""The door for data: tells what a source is, and has it read.

Packages that only some users have are never imported to find out: whoever brings a table of pandas has imported pandas.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Any

import numpy as np

from ....protocol.errors import LocalError
from ...limits import LOADED_MAX_BYTES
from ..columns import Columns, join
from ..dataset import MANIFEST, Dataset, write_dataset
from ..notes import warn
from ..scratch import folder
from ..targets import pair
from .arrays import bunch_columns, columns_of, digits
from .chats import ChatTokenizer, chat_pieces, is_chats
from .csv import csv_pieces
from .examples import batch_pieces, example_pieces
from .npz import npy_pieces, npz_pieces
from .pictures import picture_pieces
from .tables import arrow_pieces, hugging_face_pieces, pandas_pieces, parquet_pieces
from .text import WINDOW, text_pieces


@dataclass(frozen=True, slots=True)
class Reading:
    """How a source is to be read, where it leaves a choice."""

    keep: Sequence[str] | None = None  # columns of a table; None for all
    window: int = WINDOW  # tokens of one example of a text
    size: int | None = None  # height and width that all pictures get; None when they are alike
    tokenizer: ChatTokenizer | str | None = None  # for conversations; a text is the folder of one of transformers
    length: int | None = None  # tokens of one conversation, where longer ones are cut; None for the longest


_FILES: dict[str, Callable[[Path, Reading], Iterator[Columns]]] = {
    ".csv": lambda path, reading: csv_pieces(path, reading.keep),
    ".tsv": lambda path, reading: csv_pieces(path, reading.keep),
    ".parquet": lambda path, reading: parquet_pieces(path, reading.keep, reading.size),
    ".npz": lambda path, _: npz_pieces(path),
    ".npy": lambda path, _: npy_pieces(path),
    ".txt": lambda path, reading: text_pieces(path, reading.window),
}


def load(source: Any, *, target: str | None = None, inputs: Sequence[str] | None = None, **choices: Any) -> Columns:
    """All of a source. `target` and `inputs` name columns, and make x and y of them; `choices` are those of
    Reading. Raises LocalError in the words of the source."""
    keep = [*inputs, *([target] if target else [])] if inputs is not None else None
    columns = _whole(pieces(source, Reading(keep, **choices)), source)
    warn(columns.source, columns.notes)
    return columns if target is None else pair(columns, target, inputs)


def _whole(found: Iterator[Columns], source: Any) -> Columns:
    """All pieces together: in memory if they are few, else on the disk."""
    parts, size = list[Columns](), 0
    for part in found:
        size += sum(array.nbytes for array in part.values())
        parts.append(part)
        if size > LOADED_MAX_BYTES and len(parts) > 1:
            with tempfile.TemporaryDirectory(dir=folder()) as place:
                write_dataset(Path(place, "data"), chain(parts, found))
                return Dataset(Path(place, "data")).columns()  # stays where it is until this process ends
    if not parts:
        raise LocalError("has no examples", field=_name(source), fix="give at least one")
    return join(parts)


def pieces(source: Any, reading: Reading | None = None) -> Iterator[Columns]:
    """The same bit by bit, for what is larger than memory: all pieces have the same columns."""
    reading = reading or Reading()
    source = tuple(source) if _is_pair(source) else source
    if isinstance(source, Dataset):
        return iter([source.columns()])
    if isinstance(source, Columns):
        return iter([source])
    if is_chats(source, reading.tokenizer):
        return chat_pieces(source, reading.tokenizer, reading.length)
    if isinstance(source, str | Path):
        return _path_pieces(source, reading)
    if _is(source, "sklearn.utils", "Bunch"):
        return iter([bunch_columns(source)])
    if _is(source, "pandas", "DataFrame"):
        return pandas_pieces(source, reading.keep)
    if _is(source, "pyarrow", "Table"):
        return arrow_pieces(source, reading.keep)
    if _is(source, "datasets", "Dataset") or _is(source, "datasets", "DatasetDict"):
        return hugging_face_pieces(source, reading.keep, reading.size)
    if isinstance(source, np.ndarray | tuple | Mapping) or _is(source, "torch", "Tensor"):
        return iter([columns_of(source)])
    if _is(source, "torch.utils.data", "DataLoader"):
        return batch_pieces(source)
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
        return picture_pieces(path, reading.size)
    read = _FILES.get(path.suffix.lower())
    if read is None:
        fix = f"digits, a folder of pictures, or a file that ends with {', '.join(_FILES)}, .jsonl, .json"
        raise LocalError("is no dataset", field=str(source)[:80] or "data", fix=fix)
    return read(path, reading)
