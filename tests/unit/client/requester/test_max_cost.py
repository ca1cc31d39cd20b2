"""`max_cost` on its way from the user to the order."""

from __future__ import annotations

import pytest

from cyxnode.cli.submit.capturing import try_here
from cyxnode.client.requester.orders import limited, wish_for
from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.protocol.errors import LocalError
from node_world import wish

JOB = """
import torch
model = torch.nn.Linear(2, 1)
data = torch.randn(40, 2), torch.randn(40, 1)
batch_size = 8
max_cost = "2.5 CYX"
"""


def test_a_job_file_names_it_and_the_caller_overrides_it(tmp_path):
    (tmp_path / "job.py").write_text(JOB)
    order = wish_for(tmp_path / "job.py")
    assert [limited(order, given).max_cost for given in (None, 3, "0.7")] == [2_500_000, 3_000_000, 700_000]
    with pytest.raises(LocalError, match=r"max_cost: 0\.100000 CYX is too little"):
        try_here(limited(order, 0.1), as_json=True)


@pytest.mark.parametrize("given", [0, "0", -1, "", "two", True, float("nan"), "0.0000001"])
def test_what_is_no_limit_is_not_read_as_none(given):
    with pytest.raises(LocalError) as refused:
        limited(wish(), given)
    assert refused.value.field == "max_cost"


def test_a_packed_order_keeps_it_and_has_its_old_bytes_without_it(tmp_path):
    write_packed(limited(wish(), 2), tmp_path / "with")
    write_packed(wish(), tmp_path / "without")
    assert [read_packed(tmp_path / name).max_cost for name in ("with", "without")] == [2_000_000, 0]
    assert b"max_cost" not in (tmp_path / "without").read_bytes()
