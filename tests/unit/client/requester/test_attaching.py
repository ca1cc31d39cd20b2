"""The names of a table stay on the buyer's machine, and join the weights there."""

from __future__ import annotations

import numpy as np
import pytest
from torch import nn

from cyxnode.client.requester.attaching import as_delivered, with_preprocessing
from cyxnode.client.requester.packed import read_packed, write_packed
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.prepare.datasets.preprocessing import RECORD, recorded_preprocessing
from cyxnode.prepare.jobs.job import Job
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.errors import LocalError

WEIGHTS = {"weight": np.ones((2, 3), np.float32), "count": np.array(7)}


def test_nodes_get_no_name_of_a_table_and_a_packed_job_keeps_them(tmp_path):
    rows = "".join(
        f"{9 * row},{('Ulmtown', 'Bonntown')[row % 2]},{('sick', 'well')[row % 3 == 0]}\n" for row in range(60)
    )
    (table := tmp_path / "a.csv").write_text("salary,town,health\n" + rows)
    request = prepare_request(Job(model=nn.Linear(3, 2), data=table, target="health", auto_preprocess=True))
    sent = b"".join(request.blobs.values()) + repr(request.flat()).encode()
    for name in b"salary", b"Ulmtown", b"health", b"sick":
        assert name not in sent and np.frombuffer(name, np.uint8).astype(np.float32).tobytes() not in sent
    write_packed(request, tmp_path / "job.cyx")
    weights = with_preprocessing(write_tensors(WEIGHTS), read_packed(tmp_path / "job.cyx").preprocessing)
    assert recorded_preprocessing(read_tensors(weights)).target.categories == ("sick", "well")
    assert as_delivered(weights) == write_tensors(WEIGHTS)
    with pytest.raises(LocalError, match="exists, and is not a packed job"):
        write_packed(request, table)


def test_a_preprocessing_that_a_worker_has_delivered_stays_part_of_its_result():
    weights = write_tensors(WEIGHTS | {RECORD: np.ones(4, np.float32)})
    assert as_delivered(weights) == with_preprocessing(weights, b"") == weights
    assert as_delivered(b"") == b"" and with_preprocessing(b"junk", b"{}") == b"junk"
