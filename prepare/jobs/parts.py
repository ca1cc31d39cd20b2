"""Presents a batch of tuple data to the user's loss as a DataLoader would."""

from __future__ import annotations

from collections.abc import Iterator

from torch import Tensor


class TupleBatch(dict[str, Tensor]):
    """A batch that unpacks and indexes like a tuple (`x, y = batch`), and also works as a dict (`batch["x"]`)."""

    def __iter__(self) -> Iterator[Tensor]:  # type: ignore[override]
        return iter(self.values())

    def __missing__(self, key: object) -> Tensor:
        if isinstance(key, int):
            return tuple(self.values())[key]
        raise KeyError(key)
