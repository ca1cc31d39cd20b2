"""Which modules a script is certain to import."""

from pathlib import Path

import pytest

from cyxnode.extensions.scripts.sandbox.inside.imports import entry_scripts, missing_modules


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(files: dict[str, str]) -> None:
        for name, text in files.items():
            Path(name).parent.mkdir(parents=True, exist_ok=True)
            Path(name).write_text(text)

    return write


@pytest.mark.parametrize(
    ("text", "files", "modules"),
    [
        ("import os, cv2 as c, a.b  # , no\nfrom timm.data import (\n x,\n y)\nimport present", {}, "a cv2 timm"),
        ("try:\n import a\nexcept ImportError: pass\ndef f():\n import b\n'''\nimport c\n'''", {}, ""),
        ('"""First pip install a."""\nimport a\nos.system("pip install b")\nimport b', {}, "a"),
        ("from torch.utils.tensorboard import SummaryWriter", {}, "tensorboard"),
        ("from own import x", {"own/__init__.py": "from .y import *", "own/y.py": "import a", "own/x.py": ""}, "a"),
        ("import own.x", {"own/x.py": "from . import y\nimport main", "own/y.py": "import a", "z.py": "import b"}, "a"),
        ("sys.path.append('third_party')\nimport timm", {"third_party/timm/__init__.py": ""}, ""),
        ("import datasets", {"examples/datasets/prepare.py": ""}, "datasets"),
        ("sys.path.append('..')\nimport datasets", {"own/__init__.py": "", "own/datasets/__init__.py": ""}, "datasets"),
        ("from ..... import a\nimport\nfrom import \0", {}, ""),
    ],
)
def test_only_certain_imports_of_absent_modules_count(write, tmp_path_factory, text, files, modules) -> None:
    write({"main.py": text, **files})
    ((layer := tmp_path_factory.mktemp("layer")) / "present.py").touch()
    assert missing_modules([Path("main.py")], [str(layer)]) == set(modules.split())


@pytest.mark.parametrize(
    ("command", "shell_script", "scripts"),
    [
        ("python -u a.py in/b.py", "", "a.py"),
        ("python -m torch.distributed.run --standalone -m in.b", "", "in/b.py"),
        ("python -m own", "", "src/own/__main__.py"),
        ("./a.py", "", "a.py"),
        ("ruff check a.py", "", ""),
        ("uv run a.py", "", ""),
        ("bash run.sh", "# python a.py\nA=1 torchrun --nproc_per_node 1 \\\n in/b.py", "in/b.py"),
        ("./run.sh", "pip install x\npython a.py", ""),
    ],
)
def test_the_scripts_of_a_command_are_found(write, command, shell_script, scripts) -> None:
    write({"a.py": "", "in/b.py": "", "src/own/__main__.py": "", "run.sh": shell_script})
    assert entry_scripts("command", command.split()) == list(map(Path, scripts.split()))


@pytest.mark.parametrize(
    ("arguments", "is_needed"),
    [("--report_to tensorboard", True), ("logger=tensorboard", True), ("--logs runs/tensorboard", False)],
)
def test_an_argument_can_ask_for_tensorboard(write, arguments, is_needed) -> None:
    write({"main.py": ""})
    assert bool(missing_modules([Path("main.py")], [], arguments.split())) == is_needed


@pytest.mark.parametrize(
    ("text", "is_needed"),
    [
        ('Trainer(logger=TensorBoardLogger("logs"))', True),
        ("logger = TensorboardLogger(log_dir=folder)", True),
        ('PPO("MlpPolicy", env, tensorboard_log="runs")', True),
        ('TrainingArguments(report_to=["tensorboard"])', True),
        ("Accelerator(log_with='tensorboard')", True),
        ('parser.add_argument("--logger", default="tensorboard")', True),
        ('PPO("MlpPolicy", env, tensorboard_log=None)', False),
        ('# TensorBoardLogger("logs")', False),
        ('import tensorboardX\nTensorBoardLogger("logs")', False),
    ],
)
def test_code_can_ask_a_library_for_tensorboard(write, text, is_needed) -> None:
    write({"main.py": "import own", "own.py": text})
    assert ("tensorboard" in missing_modules([Path("main.py")], [])) == is_needed
