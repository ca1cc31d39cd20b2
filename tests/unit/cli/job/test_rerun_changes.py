"""A rerun whose inputs have changed is refused before it is paid, also where no file's hash shows the change."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from cyxnode.client.record.describing import prepared_settings
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.prepare.request import capture_file
from cyxnode.prepare.spec import TrainSpec
from cyxnode.protocol.units import base58
from support.market.chronicles import JOB, STATES, write

JOB_FILE = """
import pathlib, torch
model = torch.nn.Linear(2, 1)
data = torch.randn(80, 2) * float(pathlib.Path("scale").read_text()), torch.randn(80, 1)
"""


@pytest.mark.slow
@pytest.mark.parametrize(("scale", "flags", "code"), [("1", [], 0), ("2", [], 2), ("2", ["--allow-changed"], 0)])
def test_a_change_of_a_file_that_the_job_file_reads_needs_consent(
    command, home, tmp_path, monkeypatch, scale, flags, code
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "job.py").write_text(JOB_FILE)
    (tmp_path / "scale").write_text("1")
    prepared, terms, _ = capture_file(TrainSpec(job="job.py"))
    settings = prepared_settings(prepared, terms)
    monkeypatch.setattr(JobIndex, "record", lambda *_: SimpleNamespace(settings=lambda: settings))
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write(journal, STATES["settled"])
    (tmp_path / "scale").write_text(scale)
    outcome = command("job", "rerun", base58(JOB), "--dry-run", *flags)
    assert (outcome.code, "training data, validation data" in outcome.err) == (code, scale == "2"), outcome.err
