"""Which folder a job uploads, and where in it the job starts."""

import json
import shlex

import pytest
from msgspec import UNSET, structs

from cyxnode import LocalError
from cyxnode.extensions.scripts.buyer import recipe as recipes
from cyxnode.extensions.scripts.buyer.rerun import ScriptChanges, check_rerun
from cyxnode.protocol import stored
from cyxnode.protocol.errors import RemoteError
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.scripts import read_manifest
from cyxnode.scheduler.buyer.log.commands import StoredCommand
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import check_command, write_files

NOTEBOOK = json.dumps({"cells": []})
FILES = {
    "top.py": "",
    "data/rows.csv": "",
    "code/train.py": "",
    "code/inline.py": "# /// script\n# dependencies = []\n# ///\n",
    "code/run.sh": "#!/bin/sh\npython train.py",
    "code/a.ipynb": NOTEBOOK,
    "code/pkg/__init__.py": "",
    "code/pkg/fit.py": "",
}


@pytest.fixture
def user(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path / "ben"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    return write_files(tmp_path / "ben", {".config/user-dirs.dirs": 'XDG_DOWNLOAD_DIR="$HOME/Téléchargements"'})


@pytest.fixture
def project(user):
    (user / "project/.git").mkdir(parents=True)
    return write_files(user / "project", FILES)


@pytest.fixture
def check(tmp_path, monkeypatch):
    def check_in(typed_in, line, **settings):
        monkeypatch.chdir(typed_in)
        return check_command(tmp_path / "home", line, **settings)

    return check_in


@pytest.mark.parametrize(
    ("typed_in", "line", "start", "command"),
    [
        (".", "code/train.py", "", "code/train.py"),
        ("code", "train.py ../data/rows.csv", "code", "train.py ../data/rows.csv"),
        ("code", "inline.py", "code", "inline.py"),
        ("code", "../top.py", "code", "../top.py"),
        ("code", "run.sh", "code", "./run.sh"),
        ("code", "python -m pkg.fit", "code", "python -m pkg.fit"),
        ("code/pkg", "make", "code/pkg", "make"),
        ("..", "project/code/train.py", "", "code/train.py"),
        ("data", "../code/a.ipynb", "code", "a.ipynb"),
    ],
)
def test_the_repository_is_sent_and_the_job_starts_where_it_was_typed(project, check, typed_in, line, start, command):
    script = check(project / typed_in, line)
    assert script.program.folder == project and set(script.selection.sizes) == set(FILES)
    assert (script.order.start, script.order.command) == (start or UNSET, tuple(command.split()))
    assert script.warnings == ()
    assert any(f"starts in {start}/" in note for note in script.notes()) == bool(start)


@pytest.mark.parametrize("repository", ["", ".git", "../.git"])
def test_without_a_repository_below_the_home_the_scripts_folder_is_sent(user, project, check, repository):
    (project / ".git").rmdir()
    (user / repository).mkdir(exist_ok=True)
    write_files(project, {"code/train.py": "import top", "requirements.txt": ""})
    script = check(project, "code/train.py")
    assert (script.program.folder, script.order.start, script.order.command) == (project / "code", UNSET, ("train.py",))
    assert f"imports top, which lies outside the upload; --folder {project}" in script.notes()[-1]
    assert check(project / "code/pkg", "../train.py").order.start == "pkg"
    assert check(project / "code", "make").program.folder == project / "code"


def test_folder_chooses_another_upload(user, project, check):
    script = check(project, "code/train.py", folder="code")
    assert (script.program.folder, script.order.start, script.order.command) == (project / "code", UNSET, ("train.py",))
    (project / ".git").rmdir()
    assert check(project / "code", "train.py", folder="..").order.start == "code"
    with pytest.raises(LocalError, match=r"top\.py is not among") as refusal:
        check(project / "code", "python top.py", folder="..")
    assert refusal.value.fix == "write it as ../top.py"
    with pytest.raises(LocalError, match="all of your home folder"):
        check(project, "top.py", folder=user)


@pytest.mark.parametrize("name", ["", "Downloads", "Desktop", "OneDrive/Documents", "Téléchargements"])
@pytest.mark.parametrize("line", ["a.py", "python a.py", "python -m a"])
def test_a_script_in_a_personal_folder_is_sent_alone(user, check, name, line):
    names = ["a.py", "passport.pdf", "requirements.txt", "tables/a.csv", "tables/salaries.csv", "images/1.png", "out/1"]
    folder = write_files(user / name, dict.fromkeys(names, "") | {"a.py": "open('passport.pdf')"})
    (folder / ".git").mkdir()
    assert set(check(folder, line).selection.sizes) == {"a.py"}
    script = check(folder, f"{line} --data=tables/a.csv . --output_dir out", include=["images"])
    assert set(script.selection.sizes) == {"a.py", "tables/a.csv", "images/1.png"}
    assert not script.selection.generated and "sent alone): " in script.notes()[0]


def test_nothing_but_a_path_below_the_home_is_sent_from_it(user, check):
    write_files(user, {"a.py": "", "b.py": "import a", "Documents/taxes.pdf": "", ".ssh/id_rsa": ""})
    for name in ("Documents", ".ssh"):
        with pytest.raises(LocalError, match=f"will not find its argument {name}"):
            check(user, f"a.py {name}")
    assert not check(user, "nvidia-smi").selection.sizes
    with pytest.raises(LocalError, match="all of your home folder"):
        check(user, "a.py", include=["."])
    with pytest.raises(LocalError, match=r"its module a\.py") as refusal:
        check(user, "b.py")
    assert "add --include a.py" in refusal.value.fix
    assert set(check(user / "Documents", "make", folder=".").selection.sizes) == {"taxes.pdf"}


def test_a_job_has_its_start_folder_even_if_all_its_files_are_ignored(project, check):
    write_files(project, {".gitignore": "logs/", "logs/old.txt": ""})
    script = check(project / "logs", "python ../top.py")
    assert script.selection.empty_folders == ["logs"] and "logs/old.txt" not in script.selection.sizes


def test_the_subfolders_program_is_executable_and_is_checked(project, check, tmp_path):
    request = check(project / "code", "run.sh").request(tmp_path / "home" / "requester")
    files = read_manifest(request.blobs[request.order.manifest]).files
    assert [entry.path for entry in files if entry.is_executable] == ["code/run.sh"]
    write_files(project, {"code/train.py": "if x"})
    with pytest.raises(LocalError, match=r"code/train\.py, line 1"):
        check(project / "code", "python train.py")


def test_the_nearest_files_above_the_script_name_its_packages(project, check):
    write_files(project, {"pyproject.toml": "", "requirements.txt": "", "code/requirements.txt": ""})
    for line in ("code/pkg/fit.py", "code/run.sh"):
        assert check(project, line).package_sources == ["pyproject.toml", "code/requirements.txt"]
    assert check(project, "python code/train.py").package_sources == ["pyproject.toml", "requirements.txt"]
    assert check(project / "code/pkg", "make").package_sources == ["pyproject.toml", "code/requirements.txt"]


def test_the_paths_of_options_are_read_from_where_they_are_typed(project, check):
    private = dict.fromkeys(["code/notes/a.txt", "code/my set/1.bin", "my set/2.bin", "3.bin"], "")
    write_files(project, {".gitignore": "*.bin", "code/setup.py": "", **private})
    script = check(project / "code", "train.py", include=["my set", "3.*"], exclude=["notes/a.txt"], packages=[".[a]"])
    assert private.keys() & script.selection.sizes.keys() == {"code/my set/1.bin", "3.bin"}
    assert (script.order.packages, script.recipe.packages) == (("./code[a]",), (".[a]",))
    for exclusion in ("/notes", "./notes/", "code/notes"):
        assert "code/notes/a.txt" not in check(project, "code/train.py", exclude=[exclusion]).selection.sizes
    packages = ("trl", "a @ https://example.org/a.whl", "git+https://example.org/a/b", "numpy>=1.0")
    assert check(project / "code", "train.py", packages=packages).order.packages == packages


def test_the_options_of_a_refusal_work_as_they_stand(project, check):
    write_files(project, {".gitignore": "*.bin", "set[1]/a.bin": ""})
    with pytest.raises(LocalError) as refusal:
        check(project / "code", "train.py ../set[1]/a.bin")
    for part in refusal.value.fix.split("; ")[1:]:
        option, value = shlex.split(part.rpartition("add ")[2])
        script = check(project / "code", "train.py ../set[1]/a.bin", **{option[2:]: [value]})
        assert ("set[1]/a.bin" in script.selection.sizes) == (option == "--include")


def rerun(monkeypatch, tmp_path, recipe, command):
    record = StoredCommand(tuple(command.split()), (), stored.encode(recipe))
    monkeypatch.setattr(recipes, "read_command", lambda *_: record)
    job_log = type("JobLog", (), {"journal": None, "number": 1, "is_deleted": False})
    return check_rerun(recipes.read_recipe(job_log), ScriptChanges(), JobTerms(), tmp_path / "home", continues=True)


def test_a_rerun_keeps_the_upload_after_git_init(project, check, monkeypatch, tmp_path):
    (project / ".git").rmdir()
    recipe = check(project / "code", "train.py").recipe
    (project / ".git").mkdir()
    script = rerun(monkeypatch, tmp_path, recipe, "train.py")
    assert (script.program.folder, script.order.start) == (project / "code", UNSET)


@pytest.mark.parametrize(
    ("typed_in", "line", "folder", "stored_command", "upload", "start", "command"),
    [
        (".", "code/train.py -x", None, "train.py -x", "code", "", "train.py -x"),
        (".", "code/train.py a/b", None, "code/train.py a/b", "", "", "code/train.py a/b"),
        (".", "code/run.sh", None, "./code/run.sh", "", "", "./code/run.sh"),
        ("code", "python train.py", None, "python train.py", "code", "", "python train.py"),
        ("code", "train.py", "..", "code/train.py", "", "", "code/train.py"),
        ("code", "train.py", "..", "env --chdir=code python train.py", "", "code", "train.py"),
        ("code", "make", "..", "env --chdir=code make", "", "code", "make"),
    ],
)
def test_a_job_of_release_0_8_is_continued_with_its_files_where_they_were(
    project, check, monkeypatch, tmp_path, typed_in, line, folder, stored_command, upload, start, command
):
    recipe = structs.replace(check(project / typed_in, line, folder=folder).recipe, upload=b"", start="")
    script = rerun(monkeypatch, tmp_path, recipe, stored_command)
    assert (script.program.folder, script.program.start) == (project / upload, start)
    assert script.order.command == tuple(command.split())


@pytest.mark.parametrize("start", ["../up", "/etc", "a/../..", "a\nb"])
def test_a_node_refuses_a_start_outside_the_upload(project, check, tmp_path, start):
    order = check(project / "code", "train.py").request(tmp_path / "home" / "requester").order
    assert decode_order(encode_order(order)).start == "code"
    structs.force_setattr(order, "start", start)
    with pytest.raises(RemoteError, match="start folder"):
        decode_order(encode_order(order))


def test_a_word_that_names_a_folder_of_the_home_does_not_send_it(user, check):
    write_files(user, {"a.py": "", "work/payslip.pdf": ""})
    with pytest.raises(LocalError, match="--include work"):
        check(user, "a.py --name=work")
    assert set(check(user, "a.py --name=work", exclude=["/work"]).selection.sizes) == {"a.py"}


@pytest.mark.parametrize(
    ("typed_in", "pattern"),
    [
        ("..", "project/data"),
        ("..", "./project/data/"),
        ("..", "project/data/*.csv"),
        ("code", "{}/data"),
        (".", "{}/data"),
    ],
)
def test_an_exclusion_that_is_typed_from_outside_holds(project, check, typed_in, pattern):
    script = check(project / typed_in, str(project / "top.py"), exclude=[pattern.format(project)])
    assert set(script.selection.sizes) == FILES.keys() - {"data/rows.csv"}


def test_a_job_of_release_0_8_is_repeated_with_the_files_that_it_had(user, project, check, monkeypatch, tmp_path):
    write_files(project, {".gitignore": "data/", "code/data/mine.csv": ""})
    recipe = check(project / "code", "train.py", folder="..").recipe
    recipe = structs.replace(recipe, upload=b"", start="", include=("data",))
    paths = rerun(monkeypatch, tmp_path, recipe, "code/train.py").selection.sizes
    assert "data/rows.csv" in paths and "code/data/mine.csv" not in paths
    folder = write_files(user / "Downloads", {"a.py": "", "requirements.txt": "tqdm", "taxes.pdf": ""})
    recipe = structs.replace(check(folder, "a.py").recipe, upload=b"")
    assert set(rerun(monkeypatch, tmp_path, recipe, "a.py").selection.sizes) == {"a.py", "requirements.txt"}
