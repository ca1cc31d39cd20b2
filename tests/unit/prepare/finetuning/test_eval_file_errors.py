"""What `cyxnode eval` says about a flawed file."""

import pytest

from cyxnode.prepare.finetuning.eval_data import read_cases
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError


def test_a_null_cell_is_named(tmp_path):
    (path := tmp_path / "cases.jsonl").write_text('{"question": null, "answer": "4"}\n')
    with pytest.raises(LocalError, match="line 1: the column 'question' is empty"):
        read_cases(path, FinetuneSpec(), 10)
