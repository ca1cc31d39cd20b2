"""A file that only global patterns ignore, or that was downloaded, is uploaded if the command names it as an input."""

import pytest

from cyxnode.extensions.scripts.buyer import selection
from cyxnode.protocol.errors import LocalError
from support.harness.script_folders import check_command, write_files

FILES = {
    "../config/git/ignore": "data/\n*.local\n*.pt\n",
    ".git/HEAD": "",
    ".gitignore": "private/\n",
    "private/a.local": "",
    "train.py": "",
    "a.local": "",
    "model.pt": "weights",
    "prod.env": "",
    "data/train.csv": "",
    "data/other.csv": "",
    "data/id_rsa": "",
    "so-far/.cyxnode-download": "",
    "so-far/checkpoint-5/state": "",
    "so-far/events": "",
    "../outside.csv": "",
}


@pytest.fixture
def check(tmp_path, monkeypatch):
    project = write_files(tmp_path / "project", FILES)
    (project / "data/link.csv").symlink_to(tmp_path / "outside.csv")
    monkeypatch.chdir(project)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "config/git/config"))
    return lambda line, **settings: check_command(tmp_path / "home", line, **settings)


def extra_files(script):
    return sorted(script.selection.sizes.keys() - {".gitignore", "train.py"})


@pytest.mark.parametrize(
    ("line", "paths"),
    [
        ("train.py --config a.local", ["a.local"]),
        ("python a.local", ["a.local"]),
        ("train.py --data=./data/train.csv ckpt=model.pt", ["data/train.csv", "model.pt"]),
        ("train.py --resume so-far/checkpoint-5", ["so-far/checkpoint-5/state"]),
    ],
)
def test_a_named_input_is_sent_and_a_note_says_so(check, line, paths):
    script = check(line)
    assert extra_files(script) == paths and not script.warnings
    assert any(note.startswith("sent because the command names it") for note in script.notes())


@pytest.mark.parametrize("value", ["private/a.local", "prod.env", "data/id_rsa", "data/link.csv", "../outside.csv"])
def test_a_key_a_link_and_what_the_project_ignores_refuse_the_job(check, value):
    with pytest.raises(LocalError, match=f"will not find its argument {value}"):
        check(f"train.py --input {value}")


def test_a_folder_is_not_sent_unasked_since_a_word_may_name_it_by_chance(check):
    with pytest.raises(LocalError, match=r"will not find its argument data.*--include data.*--exclude /data"):
        check("train.py --input data")


def test_an_output_an_excluded_file_and_a_large_file_stay_at_home(check, monkeypatch):
    assert not extra_files(check("train.py --output model.pt --output_dir so-far"))
    assert not extra_files(check("train.py data/train.csv", exclude=["data"]))
    monkeypatch.setattr(selection, "LARGE_UPLOAD_BYTES", len(FILES[".gitignore"]) + 1)
    with pytest.raises(LocalError) as refusal:
        check("train.py model.pt")
    assert "--include model.pt" in refusal.value.fix
