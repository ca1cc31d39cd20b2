"""The mistakes that show before the upload: a refusal if the job must fail, and otherwise a warning."""

import json
import os
import sys

import pytest

from cyxnode import LocalError
from cyxnode.extensions.scripts.buyer.rerun import ScriptChanges, check_rerun
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import check_command, write_files

FILES = {
    ".gitignore": "local*\nout/\n",
    "train.py": "",
    "run.sh": "",
    "pkg/__init__.py": "",
    "pkg/train.py": "from . import x",
    "local.py": "",
    "local_data/a.csv": "",
    "out/old.pt": "",
    "../outside.csv": "",
}


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", {"train.py": ""}))

    def check(line, files, **settings):
        write_files(tmp_path / "project", FILES | files)
        return check_command(tmp_path / "home", line.format(tmp_path), **settings).warnings

    return check


@pytest.mark.parametrize(
    ("line", "files", "text"),
    [
        ("train.py", {"train.py": "x = 1\nif x\n  pass"}, "train.py, line 2"),
        ("python -u train.py", {"train.py": "print 'a'"}, "train.py, line 1"),
        ("python -m pkg.train", {"pkg/train.py": "  x = 1"}, "unexpected indent"),
        ("python trian.py", {}, "trian.py is not among"),
        ("python3 -X dev local.py", {}, "--include local.py"),
        ("python ../outside.csv", {}, "outside the upload"),
        ("train.py data.path=../outside.csv", {}, "outside the upload"),
        ("train.py {}/outside.csv", {}, "outside the upload"),
        ("train.py {}/project/run.sh", {}, "write it as run.sh"),
        ("train.py --holdout=local_data/a.csv", {}, "--include local_data/a.csv"),
        ("bash run.sh --resume out/old.pt", {}, "--exclude out/old.pt"),
        ("train.py --data local_data", {}, "--include local_data; or, if the script does not need it, add --exclude"),
        ("train.py --results local_data/a.csv", {}, "--include local_data/a.csv"),
        ("train.py --results_csv local_data/a.csv", {}, "--include local_data/a.csv"),
        ("train.py local_data/", {}, "--include local_data"),
        ("train.py data.root=local_data/b", {"local_data/b/c/d.png": ""}, "--include local_data/b"),
        ("train.py --data a", {"a/.gitignore": "*.csv", "a/README.md": "", "a/b.csv": ""}, "--include a"),
        ("train.py --data ../data", {"../data/a.csv": ""}, "outside the upload"),
        ("train.py --data {}/project/pkg", {}, "write it as pkg"),
        ("train.py --resume_from_output out", {}, "--include out"),
        ("train.py --logits local_data/a.csv", {}, "--include local_data/a.csv"),
        ("train.py", {"train.py": "import local"}, "--include local.py; or"),
        ("python -m local", {}, "--include local.py; or"),
        ("train.py", {".gitignore": "*.txt", "requirements.txt": "trl"}, "--exclude /requirements.txt"),
        ("python a/b.py", {"a/b.py": "", "a/.gitignore": "p*", "a/pyproject.toml": "[project]"}, "--include a/pyp"),
        ("python a/b.py", {"a/b.py": "", ".gitignore": "p*", "pyproject.toml": "[project]"}, "--include pyp"),
        ("train.py", {".gitignore": "*.toml", "pyproject.toml": "[project]"}, "--include pyproject.toml"),
        ("python -m pkg.trian", {}, "pkg.trian is not among"),
        ("python -m pkg/train.py", {}, "write -m pkg.train"),
        ("python -m train.py", {}, "write -m train"),
        ("bash -ex scripts/run.sh", {}, "scripts/run.sh is not among"),
        ("torchrun --standalone --nproc-per-node 2 trian.py", {}, "trian.py is not among"),
        ("torchrun --nnodes=1 -m pkg.trian", {}, "pkg.trian is not among"),
        ("python -m torch.distributed.run trian.py", {}, "trian.py is not among"),
        ("accelerate launch --multi_gpu --config_file a.yaml trian.py", {}, "trian.py is not among"),
        ("env A=1 uv run --extra gpu python trian.py", {}, "trian.py is not among"),
        ("pkg/train.py", {}, "python -m pkg.train"),
        ("python pkg/train.py", {}, "relative import"),
        ("train.py", {"requirements.txt": "numpy\ntrl=0.9"}, "line 2 of requirements.txt"),
        ("train.py", {"pyproject.toml": "[project"}, "pyproject.toml is invalid"),
        ("train.py", {"pyproject.toml": "[project]\ndependencies = ['trl=1']"}, "pyproject.toml is invalid"),
        ("python pkg/a.py", {"pkg/a.py": "", "pkg/pyproject.toml": "="}, "pkg/pyproject.toml is invalid"),
        ("python pkg/a.py", {"pkg/a.py": "", "pyproject.toml": "="}, "pyproject.toml is invalid"),
        ("train.py", {"requirements.txt": "pip install trl"}, "is not a requirement"),
        ("bash run.sh", {"requirements.txt": "-r local.txt", "local.txt": ""}, "local.txt, which is not uploaded"),
    ],
)
def test_a_job_that_must_fail_is_refused(check, line, files, text):
    with pytest.raises(LocalError) as refusal:
        check(line, files)
    assert text in f"{refusal.value} {refusal.value.fix}"


@pytest.mark.parametrize(
    ("line", "files", "text"),
    [
        ("train.py", {"train.py": "import pkg", "pkg/__init__.py": "from . import a", "pkg/a.py": "("}, "a.py, line 1"),
        ("train.py", {"train.py": "open('local_data/a.csv')"}, "--include local_data/a.csv"),
        ("python -m trian", {}, "nor installed here"),
        ("torchrun --new-option hook.py train.py", {}, "hook.py is not among"),
        ("train.py", {"pyproject.toml": "[project]\ndependencies = ['trl>=1.0.*']"}, "pyproject.toml is invalid"),
        ("train.py", {"requirements.txt": "trl>=1.0.*"}, "is not a requirement"),
        ("train.py", {"requirements.txt": "-f https://data.pyg.org/whl"}, "data.pyg.org"),
        ("train.py", {"train.py": "import wandb"}, "WANDB_MODE=offline"),
        ("train.py --report_to wandb", {}, "api.wandb.ai"),
        ("train.py", {"train.py": "URL = 'https://storage.googleapis.com/a/'"}, "storage.googleapis.com"),
        ("a.ipynb", {"a.ipynb": json.dumps({"cells": [{"cell_type": "code", "source": "if x"}]})}, "code cell 1"),
    ],
)  # fmt: skip
def test_a_job_that_may_fail_gets_a_warning(check, line, files, text):
    (warning,) = check(line, files)
    assert text in warning


@pytest.mark.parametrize(
    ("line", "files"),
    [
        ("python -m pkg.train --output_dir out /dev/null", {}),
        ("train.py --outname out/old.pt --savename=out/old.pt", {}),
        ("train.py --tracker tensorboard", {"tensorboard/.gitignore": "*", "tensorboard/events": ""}),
        ("train.py trainer.save_to=out/old.pt --logdir out -o out --results-dir=out --cache_dir local_data", {}),
        ("train.py --data local_new --root . --code pkg", {"local_new/.gitkeep": "", "pkg/local.txt": ""}),
        ("train.py --data .cache", {".cache/a": ""}),
        ("train.py", {"train.py": "import pkg._version", "pkg/_version.py": "", "pkg/.gitignore": "_version.py"}),
        ("train.py", {".gitignore": "*.toml\n*.lock", "pyproject.toml": "[tool.ruff]", "uv.lock": ""}),
        ("python a/b.py", {"a/b.py": "", "a/requirements.txt": "", "requirements.txt": "", ".gitignore": "a/*.txt"}),
        ("python -m pip list", {}),
        ("uv run https://github.com/a/b/raw/main/tool.py", {}),
        ("python -c pass trian.py", {}),
        ("python pkg", {"pkg/__main__.py": ""}),
        ("python /job/train.py", {}),
        ("bash -c trian.sh", {}),
        ("torchrun --no-python tool.py", {}),
        ("accelerate launch --num_processes 2 ./train.py trian.py", {}),
        ("uv run --directory pkg other.py", {}),
        ("train.py", {"train.py": "try:\n  from . import x\nexcept ImportError:\n  pass"}),
        ("train.py", {"train.py": "__package__ = 'pkg'\nfrom . import x"}),
        ("train.py", {"train.py": "# coding: latin-1\nx = '\\d é'".encode("latin-1")}),
        ("train.py", {"train.py": "'See https://arxiv.org/a'\nURL = 'https://huggingface.co/a'"}),
        ("train.py", {"requirements.txt": "-e .\n--pre\na==1 \\\n --hash=sha256:0 # b"}),
        ("train.py", {"requirements.txt": "git+https://github.com/a/b\nc ; os_name=='nt'\nd [e] >= 1"}),
        ("a.ipynb", {"a.ipynb": json.dumps({"cells": [{"cell_type": "code", "source": "%%bash\nfor a in b; do"}]})}),
    ],
)  # fmt: skip
def test_a_sound_job_gets_no_warning(check, line, files):
    assert check(line, files) == ()


@pytest.mark.parametrize(
    "code",
    [
        "type Pair = tuple[int, int]",
        "def first[T](items: list[T]) -> T: ...",
        "class Box[T = int]: ...",
        'print(f"{row["loss"]}")',
        "print(\n    'a',\n    f'{1 +\n2}')",
        "print(f'{\"\\n\".join([])}')",
        "x = t'{1}'",
        "try:\n    pass\nexcept KeyError, OSError:\n    pass",
    ],
)
def test_the_syntax_of_a_newer_python_is_not_refused(check, code):
    warnings = check("train.py", {"train.py": code})
    assert all("must be newer" in warning for warning in warnings)
    assert warnings or sys.version_info >= (3, 12)


def test_a_file_that_the_user_excludes_or_an_earlier_job_may_have_is_not_refused(check, tmp_path):
    check("train.py --resume out/old.pt", {}, exclude=["out/old.pt"])
    recipe = check_command(tmp_path / "home", "train.py").recipe
    rerun = (recipe, ScriptChanges(words=("--resume", "out/old.pt")), JobTerms(), tmp_path / "home")
    check_rerun(*rerun, continues=True)
    with pytest.raises(LocalError, match="will not find"):
        check_rerun(*rerun)


def test_a_class_is_not_taken_for_a_missing_module_where_names_ignore_case(check, monkeypatch):
    is_file = os.path.isfile
    monkeypatch.setattr(os.path, "isfile", lambda path: is_file(os.fspath(path).replace("Train.py", "train.py")))
    assert check("train.py", {"train.py": "from pkg import Train"}) == ()


def test_offline_wandb_needs_no_host(check):
    files = {"train.py": "import wandb", ".gitignore": "wandb", "wandb/debug.log": ""}
    assert check("train.py --tracker wandb", files, env={"WANDB_MODE": "offline"}) == ()


@pytest.mark.parametrize("option", ["include", "exclude"])
def test_either_option_settles_what_git_ignores(check, option):
    files = {".gitignore": "local*\n*.txt", "requirements.txt": "trl", "train.py": "import local"}
    paths = ["local_data", "local.py", "requirements.txt"]
    assert check("train.py --data local_data", files, **{option: paths}) == ()
