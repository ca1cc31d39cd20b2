"""A home works wherever it is moved or copied to."""

import shutil
from pathlib import Path

import pytest

from cyxnode.client.requester.job_index import open_job_index
from cyxnode.client.requester.locations import resolve_location, stored_location
from cyxnode.extensions.serving.models.record import ModelRecord, read_registry, write_record
from cyxnode.protocol.language_model import ModelManifest
from releases.stored_home import unpack


@pytest.mark.parametrize("release", ["145b2eb", "156f1690"])
def test_a_copied_home_of_a_release_uses_its_own_results(release, tmp_path, monkeypatch):
    def files(home):
        with open_job_index(home, "requester") as book:
            return [
                Path(path).relative_to(home) for job_log in book.latest(99) for path in book.results(job_log).values()
            ]

    unpack(Path(__file__).parent / release, tmp_path)
    monkeypatch.chdir(tmp_path)  # so the absolute paths in the journal lead to the original
    copy = shutil.copytree(tmp_path / "home", tmp_path / "elsewhere" / "renamed")
    on_disk = [path.relative_to(copy) for path in (copy / "requester" / "results").glob("*.*") if path.is_file()]
    assert on_disk and sorted(files(copy)) == sorted(on_disk)


@pytest.mark.parametrize(
    ("results", "stored", "moved"),
    [
        ("/a/home/me/results", "results", "/b/me/results"),
        ("/a/home/out", "../out", "/b/out"),
        ("/a/elsewhere", "/a/elsewhere", "/a/elsewhere"),
    ],
)
def test_a_results_folder_moves_with_the_home_only_if_it_is_inside(results, stored, moved):
    assert stored_location(Path(results), Path("/a/home/me")) == stored
    assert resolve_location(stored, Path("/b/me"), lambda folder: False) == Path(moved)


def test_an_unfinished_job_of_an_earlier_release_saves_its_result_in_the_new_home(tmp_path):
    (tmp_path / "old" / "me" / "journal").mkdir(parents=True)
    (tmp_path / "old" / "me" / "results").mkdir()
    found = resolve_location(str(tmp_path / "old" / "me" / "results"), tmp_path / "new" / "me", lambda folder: False)
    assert found == tmp_path / "new" / "me" / "results"


@pytest.mark.parametrize("registry", ["models", "node/models"])
def test_a_model_file_inside_the_home_moves_with_it(registry, tmp_path):
    home = tmp_path.resolve() / "home"
    (home / "gguf").mkdir(parents=True)
    manifest = ModelManifest(
        name="m", kind="gguf", digest=bytes(32), tokenizer="model", quantisation="F16", context_length=8
    )
    write_record(home / registry, ModelRecord(manifest=manifest, path=str(home / "gguf" / "m.gguf")))
    moved = home.rename(home.with_name("moved"))
    assert str(home) not in next((moved / registry).glob("*.json")).read_text()
    assert read_registry([moved / registry])[0][0].files == (moved / "gguf" / "m.gguf",)
