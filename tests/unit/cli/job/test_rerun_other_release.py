"""A run of another release can be repeated, although this one prepares the same data differently."""

from contextlib import closing
from types import SimpleNamespace

import pytest
from msgspec import structs

from cyxnode.client.record.describing import prepared_settings
from cyxnode.client.requester.job_index import JobIndex
from cyxnode.ledger.identity_journal import open_buyer_journal
from cyxnode.prepare.request import capture_file
from cyxnode.prepare.spec import TrainSpec
from cyxnode.protocol.units import base58
from support.market.chronicles import JOB, STATES, write


@pytest.mark.slow
def test_other_captured_inputs_need_no_consent_but_a_changed_file_does(command, home, tmp_path, monkeypatch):
    job = tmp_path / "job.py"
    job.write_text("import torch\nmodel = torch.nn.Linear(2, 1)\ndata = torch.randn(80, 2), torch.randn(80, 1)\n")
    settings = prepared_settings(*capture_file(TrainSpec(job=str(job)))[:2])
    settings = structs.replace(settings, release="0.8.0", captured=dict.fromkeys(settings.captured, "other"))
    monkeypatch.setattr(JobIndex, "record", lambda *_: SimpleNamespace(settings=lambda: settings))
    with closing(open_buyer_journal(home / "requester" / "journal")) as journal:
        write(journal, STATES["settled"])
    outcome = command("job", "rerun", base58(JOB), "--dry-run")
    assert outcome.code == 0 and "these inputs have changed" in outcome.err, outcome.err
    job.write_text(job.read_text() + "epochs = 2\n")
    assert command("job", "rerun", base58(JOB), "--dry-run").code == 2
