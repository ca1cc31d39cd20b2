"""Fetching a result again keeps the user's edits, and follows a moved home."""

import shutil
from types import SimpleNamespace

import numpy as np
import pytest

from cyxnode.cli.job.checkpoint import _save
from cyxnode.client.requester.adapter import CONFIG, WEIGHTS, AdapterPlan, export_adapter, plan_of_job, with_home
from cyxnode.client.requester.integrity import set_aside_damaged
from cyxnode.client.requester.results import save_result
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.finetuning.adapter_files import SOURCE_KEY, TOKENIZER_CONFIG, tokenizer_folder, write_files
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.scheduler.buyer.request import JobResult

TENSORS = write_tensors({"q.lora_A.default.weight": np.ones(2, np.float32)})


def plan_for(tokenizer_home, output):
    source = tokenizer_folder(tokenizer_home, "digest")
    write_files({TOKENIZER_CONFIG: b"{}"}, source)
    output.mkdir(parents=True)
    return AdapterPlan({SOURCE_KEY: str(source)}, str(output)).encode()


def test_only_the_missing_files_of_an_adapter_are_written_again(tmp_path, capsys):
    plan = plan_for(tmp_path, tmp_path / "out")
    folder = export_adapter(plan, "job", tmp_path, TENSORS)
    (folder / CONFIG).write_text("edited")
    (folder / TOKENIZER_CONFIG).unlink()
    assert export_adapter(plan, "job", tmp_path, TENSORS) == folder
    assert (folder / CONFIG).read_text() == "edited" and (folder / TOKENIZER_CONFIG).exists()
    (folder / WEIGHTS).unlink()  # Now the other files could be those of an earlier adapter.
    export_adapter(plan, "job", tmp_path, TENSORS)
    assert (folder / f"{CONFIG}.previous").read_text() == "edited" and ".previous" in capsys.readouterr().err


def test_edited_adapter_weights_stay_where_they_are(tmp_path):
    plan = plan_for(tmp_path, tmp_path / "out")
    for name in ("out", "out/job", "out/job-2"):
        assert export_adapter(plan, "job", tmp_path, TENSORS) == tmp_path / name
        (tmp_path / name / WEIGHTS).write_text("edited")


@pytest.mark.parametrize("is_checked_first", [True, False])
def test_every_edit_of_a_result_file_is_kept(is_checked_first, tmp_path):
    result = JobResult("job", "train", JobPhase.SETTLED, "", TENSORS, None)
    files = save_result(result, tmp_path)
    for edit in (b"first", b"second", TENSORS):
        (tmp_path / "job.safetensors").write_bytes(edit)
        if is_checked_first:
            set_aside_damaged(files)
        save_result(result, tmp_path)
    assert [path.read_bytes() for path in sorted(tmp_path.iterdir())] == [TENSORS, b"first", b"second"]


@pytest.mark.parametrize("relocate", [shutil.move, shutil.copytree])
@pytest.mark.parametrize("names_home", [True, False])  # Release 0.5.0 does not.
@pytest.mark.parametrize("tokenizer_home", ["old", "default"])
@pytest.mark.parametrize(("output", "expected"), [("old/out", "new/out"), ("out", "out")])
def test_an_adapter_follows_its_home(relocate, names_home, tokenizer_home, output, expected, tmp_path):
    (tmp_path / "old/requester/journal").mkdir(parents=True)
    plan = plan_for(tmp_path / tokenizer_home, tmp_path / output)
    (tmp_path / "old/out").mkdir(exist_ok=True)
    plan = with_home(plan, tmp_path / "old/requester") if names_home else plan
    relocate(tmp_path / "old", tmp_path / "new")
    plan = plan_of_job(SimpleNamespace(placed=SimpleNamespace(adapter=plan)), tmp_path / "new/requester")
    folder = export_adapter(plan, "job", tmp_path, TENSORS)
    assert folder == tmp_path / expected and (folder / TOKENIZER_CONFIG).exists()


def test_a_checkpoint_replaces_an_earlier_one_unless_that_was_edited(tmp_path):
    output = tmp_path / "now"
    _save(b"first", output, "", tmp_path)
    _save(b"second", output, "", tmp_path)
    output.write_bytes(b"edited")
    _save(b"third", output, "", tmp_path)
    files = {path.name: path.read_bytes() for path in tmp_path.glob("now*")}
    assert files == {"now": b"third", "now.previous": b"edited"}
