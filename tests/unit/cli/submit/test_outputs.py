"""The file that `submit predict --output` names replaces nothing, and has each row's id and all digits."""

import numpy as np

from cyxnode.cli.submit.outputs import write_outputs
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.jobs.row_ids import RowIds


def test_another_file_of_that_name_is_kept(tmp_path):
    (result := tmp_path / "result").write_bytes(write_tensors({"outputs": np.ones((2, 1), np.float32)}))
    (target := tmp_path / "rows.csv").write_text("the inputs")
    for _ in range(2):
        write_outputs(result, target)
    assert [path.read_text() for path in tmp_path.glob("*.previous*")] == ["the inputs"]
    assert np.loadtxt(target, skiprows=1).tolist() == [1, 1]


def test_each_output_stands_beside_its_id(tmp_path):
    outputs = np.array([[1_628_125.125], [0.1], [2.5e9]], np.float32)
    (result := tmp_path / "result").write_bytes(write_tensors({"outputs": outputs}))
    write_outputs(result, target := tmp_path / "rows.csv", RowIds("Ref", ["000035", "+49170120005", "=A1, B", "last"]))
    lines = ["Ref,output_0", "000035,1628125.12", "+49170120005,0.100000001", '"\'=A1, B",2500000000.00']
    assert target.read_text().splitlines() == lines
