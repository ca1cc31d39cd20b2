"""The core works in a copy of the repository that has no extension, no gateway and no web app."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from cyxnode.common.extensions import EXTENSIONS
from support.models.tiny_model import conversations, save_tiny_model
from support.processes.commands import environment

pytestmark = pytest.mark.long
ROOT = Path(__file__).resolve().parents[2]
OPTIONAL_FOLDERS = ("extensions", "gateway", "web")
CYXNODE = ("-m", "cyxnode.cli.main")


@pytest.fixture(scope="module")
def core(tmp_path_factory):
    """The root of the copy, whose table of extensions is empty."""

    def left_out(folder, names):
        is_package_root = Path(folder) in (ROOT, ROOT / "src" / "cyxnode")
        optional_names = (*OPTIONAL_FOLDERS, "build", "dist") if is_package_root else ()
        return [name for name in names if name in optional_names or name.startswith((".venv", ".git", ".mypy"))]

    root = tmp_path_factory.mktemp("core") / "cyxnode"
    shutil.copytree(ROOT, root, symlinks=True, ignore=left_out)
    table = root / "common" / "extensions.py"
    source, count = re.subn(r"(?ms)^(EXTENSIONS\b[^=]*= )\(.*?\)$", r"\1()", table.read_text())
    assert count == 1 and EXTENSIONS
    table.write_text(source)
    return root


def variables(core, home):
    inherited = {name: value for name, value in environment(home).items() if not name.startswith("PYTEST_")}
    return inherited | {"PYTHONPATH": str(core / "src")}


def python(core, home, *arguments):
    """Run Python with the copy as its `cyxnode`."""
    command = [sys.executable, "-P", *arguments]
    return subprocess.run(command, cwd=core, env=variables(core, home), capture_output=True, text=True, check=False)


def test_the_copy_has_no_extension_and_offers_none_of_their_commands(core, tmp_path):
    assert "No module named 'cyxnode.extensions'" in python(core, tmp_path, "-c", "import cyxnode.extensions").stderr
    commands = re.findall(r"(?m)^  (\w+)  ", python(core, tmp_path, *CYXNODE, "--help").stdout)
    assert {"demo", "finetune", "run"} <= set(commands) and {"chat", "gateway", "studio"}.isdisjoint(commands)
    for command in commands:
        assert python(core, tmp_path, *CYXNODE, command, "--help").returncode == 0, command
    refusal = python(core, tmp_path, *CYXNODE, "demo", "--infer")
    assert refusal.returncode == 2 and "no extension" in refusal.stderr


def test_the_tests_of_the_core_pass_with_the_demo(core, tmp_path):
    options = ("--suite=core", "-n", "2", "--dist", "loadfile", "-v", f"--basetemp={tmp_path / 't'}")
    run = python(core, tmp_path, "-m", "pytest", *options)
    assert run.returncode == 0, run.stdout[-10_000:]
    assert "PASSED tests/end_to_end/test_demo.py::test_the_money_adds_up_over_all_parties" in run.stdout


def test_a_fine_tuning_is_verified_and_paid(core, tmp_path):
    (tmp_path / "chats.jsonl").write_bytes(conversations(10))
    model = save_tiny_model(tmp_path / "tiny")
    program = f"""
import cyxnode, sys
from cyxnode.cli.main import main
with cyxnode.local_network(nodes=2) as network:
    sys.argv = ["cyxnode", "finetune", {str(model)!r}, {str(tmp_path / "chats.jsonl")!r}, "--faucet", "--json"]
    sys.argv += ["--home", str(network.home), "--rpc", network.rpc, "--output", {str(tmp_path / "adapter")!r}]
    main()
"""
    run = python(core, tmp_path, "-c", program)
    assert run.returncode == 0, run.stderr
    job = json.loads(run.stdout)
    assert (job["outcome"], len(job["verified_by"])) == ("completed", 1) and job["paid"]["worker"] > 0
    assert (tmp_path / "adapter" / "adapter_model.safetensors").is_file()
