"""A batch of data that came as a tuple, as its user would take it from a DataLoader."""

from __future__ import annotations

from collections.abc import Iterator

from torch import Tensor


class Parts(dict[str, Tensor]):
    """Taken apart and counted like a tuple, `x, y = batch`; and a dictionary all the same, `batch["x"]`."""

    def __iter__(self) -> Iterator[Tensor]:  # type: ignore[override]
        return iter(self.values())

    def __missing__(self, at: object) -> Tensor:
        if isinstance(at, int):
            return tuple(self.values())[at]
        raise KeyError(at)
