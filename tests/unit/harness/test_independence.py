"""A test's patches do not reach later tests, and the order of the files can be shuffled to find those that do."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

MODULES = {
    "product/__init__.py": "",
    "product/source.py": "LIMIT = 1\n",
    "product/importer.py": "from .source import LIMIT\n",
    "product/second_importer.py": "from product.importer import LIMIT as COPY\n",
}
HEADER = "import pytest\nfrom unittest.mock import patch\nfrom product import source\n"
LATER_TEST = """
def test_later():
    from product import importer, second_importer
    assert importer.LIMIT == second_importer.COPY == 1
"""
PATCHING_TESTS = {
    "monkeypatch": """
def test_patching(monkeypatch):
    monkeypatch.setattr(source, "LIMIT", 2)
    import product.second_importer
"""
    + LATER_TEST,
    "mock.patch": """
def test_patching():
    with patch.object(source, "LIMIT", 2):
        import product.second_importer
""",
    "module fixture": """
@pytest.fixture(scope="module", autouse=True)
def limit():
    with patch.object(source, "LIMIT", 2):
        yield

@pytest.mark.parametrize("repetition", [1, 2])
def test_patching(repetition):
    from product import second_importer
    assert second_importer.COPY == 2
""",
    "module fixture that patches the copy": """
@pytest.fixture(scope="module", autouse=True)
def limit():
    with patch("product.importer.LIMIT", 2):
        yield

@pytest.mark.parametrize("repetition", [1, 2])
def test_patching(repetition):
    from product import importer, second_importer
    assert importer.LIMIT == second_importer.COPY == 2
""",
}


def run_pytest(folder, files, *options):
    for name, text in files.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)
    environment = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "pytest", "-v", *options]
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)


@pytest.mark.parametrize("way", PATCHING_TESTS)
def test_a_module_that_is_first_imported_under_a_patch_does_not_keep_it(tmp_path, way):
    files = MODULES | {"test_a.py": HEADER + PATCHING_TESTS[way], "test_b.py": LATER_TEST}
    assert "FAILED test_b.py::test_later" in run_pytest(tmp_path, files).stdout
    process = run_pytest(tmp_path, files, "-p", "support.harness.late_imports")
    assert process.returncode == 0, process.stdout


def test_a_seed_gives_an_order_of_the_files_and_keeps_the_order_within_each(tmp_path):
    files = {f"test_{letter}.py": "def test_1(): pass\ndef test_2(): pass\n" for letter in "abcdefgh"}

    def order(seed):
        process = run_pytest(tmp_path, files, "-p", "support.harness.shuffling", f"--shuffle-files={seed}")
        tests = re.findall(r"^(\S+)::test_(\d) PASSED", process.stdout, re.MULTILINE)
        names = [name for name, _ in tests[::2]]
        assert sorted(names) == list(files) and tests == [(name, number) for name in names for number in "12"]
        return names

    assert order(1) == order(1) != order(2)
