"""The file that `submit predict --output` names replaces nothing."""

import numpy as np

from cyxnode.cli.submit.outputs import write_outputs
from cyxnode.executor.data.tensors import write_tensors


def test_another_file_of_that_name_is_kept(tmp_path):
    (result := tmp_path / "result").write_bytes(write_tensors({"outputs": np.ones((2, 1), np.float32)}))
    (target := tmp_path / "rows.csv").write_text("the inputs")
    for _ in range(2):
        write_outputs(result, target)
    assert [path.read_text() for path in tmp_path.glob("*.previous*")] == ["the inputs"]
    assert np.loadtxt(target, skiprows=1).tolist() == [1, 1]
