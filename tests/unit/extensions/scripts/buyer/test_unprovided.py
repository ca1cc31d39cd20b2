"""A job's notes name the imports that nothing provides."""

import json

import pytest

from support.harness.script_folders import check_command, write_files

MISSING = "import unheard_of"


def notebook(*cells):
    return json.dumps({"cells": [{"cell_type": "code", "source": [code]} for code in cells]})


@pytest.fixture
def notes(tmp_path, monkeypatch):
    def notes_of(line, files, **settings):
        monkeypatch.chdir(write_files(tmp_path / "project", files))
        return check_command(tmp_path / "home", line, **settings).notes()

    return notes_of


@pytest.mark.parametrize(
    ("line", "files"),
    [
        ("a.py", {"a.py": MISSING}),
        ("a.py", {"a.py": "from unheard_of.b import c", "requirements.txt": "tqdm  # not unheard_of"}),
        ("python -m pkg.a", {"pkg/__init__.py": "", "pkg/a.py": "from . import b", "pkg/b.py": MISSING}),
        ("run.sh", {"run.sh": "python a.py", "a.py": "import b", "b.py": MISSING}),
        ("a.ipynb", {"a.ipynb": notebook("import IPython", MISSING)}),
    ],
)
def test_an_import_that_nothing_provides_is_named_with_its_option(notes, line, files):
    (note,) = notes(line, files)
    assert "the import of unheard_of;" in note and "add --with unheard_of, which assumes" in note
    assert notes(line, files, packages=["Unheard-Of>=1"]) == []


@pytest.mark.parametrize(
    "files",
    [
        {"a.py": "import os, torch, numpy, cv2, tqdm, msgspec, sympy"},
        {"a.py": f"try:\n {MISSING}\nexcept ImportError: pass\ndef f():\n import b", "b.py": MISSING},
        {"a.py": MISSING, "requirements.txt": "-r more/base.txt", "more/base.txt": "python-unheard-of==1"},
        {"a.py": MISSING, "pyproject.toml": '[project]\ndependencies = ["unheard-of"]'},
        {"a.py": f"# /// script\n# dependencies = ['unheard.of']\n# ///\n{MISSING}"},
        {"a.py": f"sys.path.append('lib')\n{MISSING}", "lib/unheard_of/b.py": ""},
        {"a.py": "import _pytest, pluggy", "requirements.txt": "pytest"},
        {"a.ipynb": notebook("%pip install -r other.txt", MISSING)},
    ],
)
def test_a_provided_or_optional_import_is_not_named(notes, files):
    assert notes(next(iter(files)), files) == []


def test_a_package_that_is_installed_here_is_named_without_an_assumption(notes):
    (note,) = notes("a.py", {"a.py": "import _pytest"})
    assert note.endswith("add --with pytest")


def test_an_environment_yml_is_said_to_be_unread(notes):
    files = {"a.py": MISSING, "environment.yml": "dependencies:\n- pip:\n  - unheard_of"}
    unread, missing = notes("a.py", files)
    assert unread.startswith("environment.yml is not read") and "--with unheard_of" in missing
