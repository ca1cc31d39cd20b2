"""The declarations of the extensions fit the core, and the core names none of their job kinds."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

from cyxnode.cli.main import COMMANDS
from cyxnode.common.extensions import EXTENSIONS, declarations, load
from cyxnode.protocol.job_kinds import KINDS

ROOT = Path(__file__).resolve().parents[3]
CORE_PACKAGES = ("bootstrap", "cli", "client", "common", "executor", "ledger", "node", "p2p", "prepare", "scheduler")
PARTS = [part for extension in declarations() for part in extension.parts.items()]


@pytest.mark.slow
@pytest.mark.parametrize(("interface", "target"), PARTS)
def test_a_part_implements_the_interface_under_which_it_is_declared(interface, target):
    (base,) = type(load(target)()).__bases__
    assert base.__name__ == interface and base.__module__.split(".")[1] in CORE_PACKAGES


def test_every_declared_command_is_listed_and_every_declared_kind_exists():
    assert {name for extension in declarations() for name in extension.commands} <= COMMANDS.keys()
    kinds = [kind for extension in declarations() for kind in extension.kinds]
    assert len(kinds) == len(set(kinds)) and set(kinds) <= KINDS.keys()


@pytest.mark.slow
def test_the_help_imports_only_the_declarations():
    program = """
import sys
from cyxnode.cli.main import cli
cli.main(["--help"], standalone_mode=False)
print(*(name for name in sys.modules if name.startswith(("cyxnode.extensions.", "cyxnode.gateway"))), file=sys.stderr)
"""
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stderr.split()
    assert set(modules) == {f"cyxnode.{package}{suffix}" for package in EXTENSIONS for suffix in ("", ".declaration")}


@pytest.mark.slow
def test_the_core_imports_no_order_or_pool_of_a_kind_that_it_does_not_run():
    names = {"ScriptOrder", "ConversationOrder", "SCRIPT_POOL"}
    importers = [
        str(path.relative_to(ROOT))
        for package in CORE_PACKAGES
        for path in (ROOT / package).rglob("*.py")
        if any(isinstance(node, ast.alias) and node.name in names for node in ast.walk(ast.parse(path.read_text())))
    ]
    assert importers == []
