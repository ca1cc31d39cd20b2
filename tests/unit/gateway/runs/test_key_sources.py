"""Tests what a key may name in a specification, and how its uploads reach the readers."""

import gzip
from io import BytesIO
from pathlib import Path

import pytest

from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.runs.serving import spec_of_run
from cyxnode.gateway.runs.sources import check_spec, with_local_paths
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.prepare.spec import FinetuneSpec
from cyxnode.protocol.errors import LocalError

RECORD = b'{"text": "a"}\n'
PATH_KEYS = [key for name, item in FinetuneSpec.settings().items() if item.is_path for key in (name, *item.aliases)]


@pytest.fixture
def runs(tmp_path):
    keys = Keys(tmp_path / "keys")
    return KeyRuns(keys, keys.authenticate(keys.add("test")))


def spec_with_upload(runs, name="chats.jsonl", content=RECORD):
    return FinetuneSpec(model="me/tiny", data=runs.files.add(name, "fine-tune", BytesIO(content)).id)


@pytest.mark.parametrize("key", PATH_KEYS)
def test_no_setting_names_a_local_path_or_another_keys_file(runs, tmp_path, monkeypatch, key):
    (tmp_path / "private" / "model").mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    other_runs = KeyRuns(runs.keys, runs.keys.authenticate(runs.keys.add("other")))
    foreign_id = other_runs.files.add("a.zip", "fine-tune-results", BytesIO()).id
    spec = spec_with_upload(runs)
    for value in (str(tmp_path), "private", "private/model", "a/../private", "~", "hf://datasets/me/a", foreign_id):
        with pytest.raises(LocalError) as refusal:
            check_spec(spec.updated({key: value}), runs)
        assert refusal.value.field == FinetuneSpec.synonyms().get(key, key)


def test_a_sheet_is_chosen_by_a_suffix_on_the_id_of_a_workbook(runs):
    file_id = spec_with_upload(runs, "book.xlsx", b"PK").data
    spec = FinetuneSpec(model="me/tiny", data=f"{file_id}?sheet=Sheet 2")
    path = with_local_paths(spec, runs).data
    assert path.endswith(f"{file_id}.xlsx?sheet=Sheet 2") and runs.without_paths(path) == spec.data
    for value in (f"{file_id}?sheet=/../a.csv", f"{spec_with_upload(runs).data}?sheet=a"):
        with pytest.raises(LocalError, match=r"^data: is not"):
            check_spec(spec.updated({"data": value}), runs)


def test_other_settings_that_reach_the_gateways_machine_are_refused(runs):
    spec = spec_with_upload(runs)
    refused = {"pin": True, "report_to": "wandb", "revision": "a/../../b", "adapter": spec.data, "kind": "train"}
    for name, value in refused.items():
        with pytest.raises(LocalError, match=f"^{name}: "):
            check_spec(spec_of_run(spec.given() | {name: value}), runs)
    assert check_spec(spec.updated({"pin": False, "report_to": "none", "revision": "refs/pr/1"}), runs)


@pytest.mark.parametrize(
    ("name", "content", "suffix"),
    [
        ("chats.JSONL.gz", gzip.compress(RECORD, mtime=0), ".jsonl.gz"),
        ("book.txt", b"Chapter {1}", ".txt"),
        ("../table.csv", b"text\na", ".csv"),
        ("chats.txt", b"// exported\n```json\n" + RECORD, ".jsonl"),
        ("book.txt", b"# Title\nText", ".txt"),
        ("upload", RECORD, ".jsonl"),
        ("upload", b"prompt,completion\nHi there,Hello\nBye,See you\n", ".csv"),
        ("upload", b"Frage\tAntwort\nWie geht es?\tGut\nUnd dir?\tAuch\n", ".csv"),
        ("upload", b"[1,2,3]\n[4,5,6]\n[7,8,9]\n", ".jsonl"),
        ("upload", b"a,b\nc,d\ne,f\n" + RECORD, ".jsonl"),
        ("upload", b"Some words.\nAnd some more.\n", ".jsonl"),
        ("chats.txt", RECORD, ".jsonl"),
        ("chats.txt", RECORD.decode().encode("utf-16"), ".jsonl"),
    ],
)
def test_an_upload_is_read_in_its_format_and_shown_by_its_id(runs, name, content, suffix):
    spec = spec_with_upload(runs, name, content)
    path = Path(with_local_paths(spec, runs).data)
    assert (path.name, path.read_bytes()) == (spec.data + suffix, content)
    assert runs.without_paths(f"{path}: line 3 of {path}.") == f"{spec.data}: line 3 of {spec.data}."
