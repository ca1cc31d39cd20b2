"""Turns a source that only points to data, such as a hub dataset's name, into a path or a dataset to read."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from ..ipfs.uri import is_ipfs
from .archives import is_archive, unpack
from .data_file import split_options
from .hub_datasets import HubDataset, load_saved_dataset
from .ipfs import download
from .sources import is_hub_dataset, is_saved_dataset


def is_indirect(source: Any) -> bool:
    """Return whether a source must be downloaded or opened before it can be read."""
    return is_ipfs(source) or is_hub_dataset(source) or is_saved_dataset(source) or is_archive(source)


@contextmanager
def opened(source: Any) -> Iterator[Any]:
    """Yield what a source points to, or the source itself. A LocalError in the context names the source."""
    if not is_indirect(source):
        yield source
    elif is_ipfs(source) or (is_archive(source) and not is_hub_dataset(source)):
        place, options = (str(source), "") if is_ipfs(source) else split_options(source)
        path = download(place) if is_ipfs(source) else unpack(Path(place))
        if options and path.is_dir():
            raise LocalError("has several files, so it takes no options", field=str(source), fix="unpack it")
        path = Path(f"{path}{options}")
        with _naming(str(source), path), opened(path) as content:
            yield content
    else:
        dataset = HubDataset.parse(source).load() if is_hub_dataset(source) else load_saved_dataset(str(source))
        try:
            yield dataset
        except LocalError as error:
            if error.field != "data":
                raise
            raise error.for_field(str(source)) from None


@contextmanager
def _naming(source: str, copy: Path) -> Iterator[None]:
    """Make a LocalError in the context name the source instead of its temporary copy."""
    try:
        yield
    except LocalError as error:
        message, field, fix = (text.replace(str(copy), source) for text in (error.message, error.field, error.fix))
        if (message, fix) == (error.message, error.fix):
            raise error.for_field(field) from None
        raise LocalError(message, field=field, fix=fix) from None
