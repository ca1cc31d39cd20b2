"""Which folder is uploaded with a script if none is given."""

import json

import pytest

from support.harness.script_folders import check_command, write_files

PROJECT = {
    "pyproject.toml": '[project]\nname = "a"\ndependencies = ["gymnasium"]',
    "configs/base.yaml": "",
    "tools/__init__.py": "",
    "src/local.csv": "",
    "src/images/1.png": "",
    "src/helper.py": "from tools import x",
}


def notebook(*cells):
    return json.dumps({"cells": [{"cell_type": "code", "source": [code]} for code in cells]})


@pytest.fixture
def home(tmp_path):
    return tmp_path / "home"


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", PROJECT))
    return tmp_path / "project"


@pytest.mark.parametrize(
    ("line", "code", "reason"),
    [
        ("src/train.py --config configs/base.yaml", "", "the argument configs/base.yaml"),
        ("src/train.py paths.root=configs", "", "the argument configs"),
        ("src/train.py", "import rootutils", "with rootutils"),
        ("src/train.py", "from src.helper import x", "imports src"),
        ("src/train.py", "import helper", "imports tools"),
        ("src/train.py", "open('configs/base.yaml')", "names configs/base.yaml"),
        ("src/train.py", "main(config_path='../configs')", "names ../configs"),
        ("src/train.py", "ROOT = Path(__file__).resolve().parents[1]", "looks above"),
        ("src/train.py", "import gymnasium", "its pyproject.toml"),
        ("src/run.sh", "python src/helper.py", "imports tools"),
        ("src/run.sh", "cat configs/base.yaml", "names configs/base.yaml"),
        ("src/a.ipynb", notebook("%ls\nopen('../configs/base.yaml')"), "names ../configs/base.yaml"),
    ],
)
def test_a_script_that_needs_its_project_starts_in_it(project, home, line, code, reason):
    path = line.split()[0]
    write_files(project, {path: code})
    script = check_command(home, line)
    assert script.program.folder == project and script.program.words[-1].removeprefix("./") == path
    assert reason in script.notes()[0] and "--folder src" in script.notes()[0]


@pytest.mark.parametrize(
    ("line", "code", "settings"),
    [
        ("src/train.py", "import os, torch\nprint('configs')", {}),
        ("src/train.py", "import gymnasium\nImageFolder('images')", {}),
        ("src/train.py", "import tools\nglob('images/*.png')", {"packages": ["tools"]}),
        ("src/train.py local.csv", "import gymnasium", {}),
        ("src/train.py --mode tools", "open('local.csv')", {}),
        ("src/train.py", "import gymnasium\nopen('local.csv')", {}),
        ("src/train.py", "import gymnasium", {"packages": ["gymnasium"]}),
        ("src/train.py", "import gymnasium", {"include": ["local.csv"]}),
        ("src/train.py", "import gymnasium", {"exclude": ["/local.csv"]}),
        ("src/train.py", "import gymnasium", {"include": ["*.csv"]}),
        ("src/train.py", "# /// script\n# dependencies = []\n# ///\nimport gymnasium", {}),
        ("src/train.py", "import tools", {"folder": "src"}),
    ],
)
def test_a_script_that_works_in_its_own_folder_stays_there(project, home, line, code, settings):
    write_files(project, {"src/train.py": code})
    script = check_command(home, line, **settings)
    assert (script.program.folder, script.program.words) == (project / "src", ("train.py",))


def test_a_large_project_is_not_taken_on_a_guess(project, home):
    write_files(project, {"src/train.py": "import gymnasium"})
    with (project / "data.bin").open("wb") as file:
        file.truncate(2 * 10**9)
    script = check_command(home, "src/train.py")
    assert not script.is_large and "it is large; --folder ." in script.notes()[0]


def test_a_folder_that_is_no_project_is_only_suggested(project, home):
    (project / "pyproject.toml").unlink()
    script = check_command(home, "src/helper.py")
    assert script.program.folder == project / "src"
    assert f"imports tools, which lies outside the upload; --folder {project}" in script.notes()[-1]


@pytest.mark.parametrize("name", ["Downloads", "Desktop", "OneDrive/Documents", "Téléchargements"])
@pytest.mark.parametrize("line", ["a.ipynb", "a.py", "python a.py"])
def test_a_personal_folder_sends_only_what_the_script_names(tmp_path, home, monkeypatch, name, line):
    monkeypatch.setenv("HOME", str(tmp_path / "ben"))
    monkeypatch.delenv("XDG_CONFIG_HOME", raising=False)
    write_files(tmp_path / "ben", {".config/user-dirs.dirs": 'XDG_DOWNLOAD_DIR="$HOME/Téléchargements"'})
    code = "import helper\nread('.', '*', 'tables/a.csv', f'images/{1}.png')"
    needed = {"helper.py": "open('words.txt')", "words.txt": "", "tables/a.csv": "", "images/1.png": ""}
    others = {"a.ipynb": notebook(code), "a.py": code, "passport.pdf": "", "tables/salaries.csv": ""}
    monkeypatch.chdir(write_files(tmp_path / "ben" / name, needed | others))
    script = check_command(home, line)
    assert set(script.selection.sizes) == {*needed, line.split()[-1]}
    assert "passport.pdf" in script.notes()[0]
    assert set(check_command(home, line, folder=".").selection.sizes) == {*needed, *others}
