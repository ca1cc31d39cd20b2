"""Index ranges are checked for each column, however the module extracts that column."""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
import pytest
import torch
from torch import Tensor, nn

from cyxnode.prepare.jobs.job import Job, prepare
from cyxnode.prepare.jobs.order import request_of
from cyxnode.protocol.errors import LocalError

TABLE = np.array([[3, 70, 1, -5], [0, 99, 1, 8]] * 8)  # a town of 4, a street of 100, and two numbers


class Homes(nn.Module):
    """Gets a table as one tensor, and looks its first two columns up."""

    def __init__(self, towns: int, apart: Callable[[Tensor], tuple[Tensor, Tensor]]) -> None:
        super().__init__()
        self.apart = apart
        self.town = nn.Embedding(towns, 2)
        self.street = nn.Embedding(100, 2)
        self.rest = nn.Linear(6, 1)

    def forward(self, x: Tensor) -> Tensor:
        town, street = self.apart(x)
        found: Tensor = self.rest(torch.cat([self.town(town), self.street(street), x[:, 2:].float()], 1))
        return found


@pytest.mark.slow
@pytest.mark.parametrize("kind", [np.int64, np.float32])
@pytest.mark.parametrize(
    "apart",
    [
        lambda x: (x[:, 0].long(), x[:, 1].long()),
        lambda x: (x.long()[:, :1].squeeze(1), x.long()[:, 1:2].flatten()),
        lambda x: x[:, :2].long().unbind(1),
        lambda x: (x.T[0].long(), x.T[1].long()),
    ],
    ids=["columns", "slices", "pieces", "turned"],
)
def test_columns_of_a_table_have_ranges_of_their_own(
    kind: type, apart: Callable[[Tensor], tuple[Tensor, Tensor]]
) -> None:
    prepared = prepare(
        Job(model=Homes(4, apart), data=(TABLE.astype(kind), np.ones((16, 1), np.float32)), batch_size=8)
    )
    assert request_of(prepared.order, prepared.blobs).units == 1


def test_a_number_beyond_its_own_range_is_found_before_anything_is_paid() -> None:
    table = TABLE.copy()
    table[12, 0] = 4
    model = Homes(4, lambda x: (x[:, 0], x[:, 1]))
    with pytest.raises(LocalError, match="holds 4, and there are 4 rows of an embedding"):
        prepared = prepare(Job(model=model, data=(table, np.ones((16, 1), np.float32)), batch_size=2, validation=0))
        request_of(prepared.order, prepared.blobs)
