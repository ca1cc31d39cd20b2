"""A continued job takes a file from the new upload only if its content differs from the earlier upload."""

import os
from dataclasses import replace
from types import SimpleNamespace

import pytest
from msgspec import structs

from cyxnode import ScriptJob
from cyxnode.extensions.scripts.buyer import rerun
from cyxnode.extensions.scripts.buyer.job import check_script
from cyxnode.extensions.scripts.buyer.recipe import EarlierJob, Recipe
from cyxnode.extensions.scripts.worker.inputs import Upload
from cyxnode.protocol import stored
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.scripts import LACKS, ScriptExit, read_manifest, read_upload_details
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import write_files


def submit(folder, earlier=None):
    """Return a job's recipe, and the files that its worker takes for edited."""
    script = check_script(ScriptJob(folder / "train.py"), JobTerms(), folder.parent / "home")
    continues = earlier and EarlierJob("run", bytes(32), bytes(32), earlier.submitted_ns, earlier.file_digests)
    request = replace(script, continues=continues).request(folder.parent / "identity")
    details = read_upload_details(request.blobs[request.order.contents[-1]])
    upload = Upload(read_manifest(request.blobs[request.order.manifest]), details)
    return stored.decode(request.recipe, Recipe, "a recipe"), upload.edited_paths


@pytest.mark.parametrize("size", [3, 600_000])
def test_content_decides_and_no_time(tmp_path, size):
    names = ["train.py", "rewritten", "future", "replaced", "untouched"]
    folder = write_files(tmp_path / "project", dict.fromkeys(names, "#" * size))
    (folder / "empty").mkdir()
    first, _ = submit(folder)
    write_files(folder, {"rewritten": "#" * size, "replaced": "+" * size, "added": "#" * size})
    for name, time_s in {"future": 2**32, "replaced": 1_000, "added": 1_000}.items():
        os.utime(folder / name, (time_s, time_s))
    second, edited_paths = submit(folder, first)
    assert edited_paths == {"replaced", "added"}
    assert submit(folder, second)[1] == set()


def test_a_job_without_digests_is_continued_by_the_times(tmp_path):
    folder = write_files(tmp_path / "project", {"train.py": "", "edited": ""})
    recipe = structs.replace(submit(folder)[0], file_digests=None)
    os.utime(folder / "edited", (2**32, 2**32))
    assert submit(folder, recipe)[1] == {"edited"}


async def test_a_job_whose_result_lacks_files_is_continued_only_with_yes(monkeypatch):
    async def fetch_result(*_):
        return SimpleNamespace(exit=ScriptExit(cause="exited", code=1, detail=detail), left_out=())

    monkeypatch.setattr(rerun, "fetch_script_result", fetch_result)
    earlier = EarlierJob("run", bytes(32), bytes(32), 1, None)
    detail = "the script exited with code 1"
    await rerun.check_earlier_files(None, earlier, may_lack_files=False)
    detail += f", {LACKS} 'model.pt'"
    await rerun.check_earlier_files(None, earlier, may_lack_files=True)
    with pytest.raises(LocalError, match=r"without 'model\.pt'") as refusal:
        await rerun.check_earlier_files(None, earlier, may_lack_files=False)
    assert "--yes" in refusal.value.fix
