"""The notebook among the examples, run from top to bottom by a kernel as Jupyter starts it."""

from __future__ import annotations

from pathlib import Path

import nbformat
import pytest
from nbclient import NotebookClient

from support.processes.commands import environment, left_over, until

pytestmark = pytest.mark.long
NOTEBOOK = Path(__file__).parents[2] / "examples" / "notebook.ipynb"


def test_the_notebook_runs_and_shows_its_results(tmp_path: Path) -> None:
    notebook = nbformat.read(NOTEBOOK, as_version=4)
    assert not any(cell.get("outputs") for cell in notebook.cells), "save it without outputs"
    NotebookClient(notebook, timeout=600, kernel_name="python3").execute(cwd=str(tmp_path), env=environment(tmp_path))
    outputs = ["".join(map(str, cell.outputs)) for cell in notebook.cells if cell.cell_type == "code"]
    assert "<progress" in outputs[1], "a bar"
    assert "completed for" in outputs[1] and "validation_f1" in outputs[1]
    assert "<svg" in outputs[2] or "image/png" in outputs[2]
    assert " % of 1797 digits are read right" in outputs[3]
    until(lambda: not left_over(tmp_path), "all ended")
