"""The durations that one run of the tests records decide the order of the next."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from support.harness.durations import TABLE, table_of

RECORD = """\
15.00\t1.00\ttests/test_b.py::test_it[one]
15.00\t1.00\ttests/test_b.py::test_it[two]
25.00\t9.00\ttests/studio/test_c.py::test_it
25.00\t9.00\ttests/studio/test_d.py::test_it
40.00\t9.00\ttests/studio/test_shared_pc.py::test_it
90.00\t2.00\ttests/test_e.py::test_it
19.00\t9.00\ttests/test_a.py::test_it
"""


@pytest.mark.slow
def test_the_longest_files_start_first_and_those_that_share_a_studio_count_as_one(tmp_path):
    (tmp_path / "tests" / "studio").mkdir(parents=True)
    for name in ("test_a", "test_b", "studio/test_c", "studio/test_d", "studio/test_shared_pc", "test_e"):
        (tmp_path / "tests" / f"{name}.py").write_text("def test_it(): pass\n")
    (tmp_path / "earlier.tsv").write_text(RECORD)
    (tmp_path / TABLE).write_text(table_of(tmp_path / "earlier.tsv"))
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "pytest", "-p", "support.harness.durations", "--record-durations=new.tsv"]
    subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, check=True)
    test_ids = [line.split("\t")[2] for line in (tmp_path / "new.tsv").read_text().splitlines()]
    file_names = [Path(test_id.partition("::")[0]).stem for test_id in test_ids]
    assert file_names == ["test_e", "test_c", "test_d", "test_shared_pc", "test_b", "test_a"]
