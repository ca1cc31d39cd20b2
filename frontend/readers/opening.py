"""Turns a source that only points to data, such as a hub dataset's name, into a path or a dataset to read."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ...protocol.errors import LocalError
from ..ipfs.uri import is_ipfs
from .hub_datasets import HubDataset, load_saved_dataset
from .ipfs import downloaded
from .sources import is_hub_dataset, is_saved_dataset


def is_indirect(source: Any) -> bool:
    """Return whether a source must be downloaded or opened before it can be read."""
    return is_ipfs(source) or is_hub_dataset(source) or is_saved_dataset(source)


@contextmanager
def opened(source: Any) -> Iterator[Any]:
    """Yield what a source points to, or the source itself. A LocalError in the context names the source."""
    if not is_indirect(source):
        yield source
    elif is_ipfs(source):
        with downloaded(str(source)) as path, opened(path) as content:
            yield content
    else:
        dataset = HubDataset.parse(source).load() if is_hub_dataset(source) else load_saved_dataset(str(source))
        try:
            yield dataset
        except LocalError as error:
            if error.field != "data":
                raise
            raise error.for_field(str(source)) from None
