"""The file that `submit predict --output` names replaces nothing, and has each row's id and all digits."""

import tracemalloc
from io import BytesIO

import numpy as np
import pytest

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


@pytest.mark.parametrize("earlier_end", [b"", b"1\n1\n", b"2\n"])
def test_a_file_that_only_ends_differently_is_kept(tmp_path, earlier_end):
    (result := tmp_path / "result").write_bytes(write_tensors({"outputs": np.ones((2, 1), np.float32)}))
    (target := tmp_path / "rows.csv").write_bytes(earlier := b"output_0\n1\n" + earlier_end)
    write_outputs(result, target)
    assert [path.read_bytes() for path in tmp_path.glob("*.previous*")] == [earlier]


@pytest.mark.parametrize("suffix", [".csv", ".npy", ".safetensors"])
def test_large_outputs_are_never_in_memory_as_a_whole(tmp_path, monkeypatch, suffix):
    monkeypatch.setattr("cyxnode.common.files.READ_WHOLE_MAX_BYTES", 0)
    monkeypatch.setattr("cyxnode.cli.submit.outputs._PIECE_BYTES", 4_000)
    outputs = np.arange(100_000, dtype=np.float64).reshape(-1, 5, 4)
    (result := tmp_path / "result").write_bytes(write_tensors({"outputs": outputs}))
    target = tmp_path / f"rows{suffix}"
    tracemalloc.start()
    try:
        for _ in range(2):
            write_outputs(result, target)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < outputs.nbytes / 2
    assert not list(tmp_path.glob("*.previous*"))
    if suffix == ".csv":
        assert np.array_equal(np.loadtxt(target, skiprows=1, delimiter=","), outputs.reshape(-1, 20))
    else:
        np.save(saved := BytesIO(), outputs)
        assert target.read_bytes() == (saved.getvalue() if suffix == ".npy" else result.read_bytes())
