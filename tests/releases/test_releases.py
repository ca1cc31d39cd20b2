"""What any release stored opens whole, and a changed format comes with a new version."""

import ast
import json
import re
from hashlib import sha256
from importlib import import_module
from pathlib import Path

import pytest
from click.testing import CliRunner

import cyxnode
from cyxnode.cli.main import cli
from cyxnode.ledger.deployment.founding import program_elf
from cyxnode.ledger.local.store import CHAIN_FORMAT
from cyxnode.protocol.envelope.envelope import PROTOCOL_VERSION
from releases.stored_home import outcomes
from releases.stored_values import expected_outputs, lost_values
from support.network.protocol_vectors import message_types_digest
from support.processes.script_sandbox import needs_bubblewrap

RELEASES = Path(__file__).parent
HOME_MARKS = {name: [needs_bubblewrap] for name in ("6433ccb1", "32adc7835")}  # Their nodes resume script jobs.


def each_release_with(file, marks=None):
    """Parametrize a test by the releases that have `file`. `marks` has pytest marks by a release's name."""
    marks = marks or {}
    releases = sorted(path.parent for path in RELEASES.glob(f"*/{file}"))
    cases = [pytest.param(release, id=release.name, marks=marks.get(release.name, ())) for release in releases]
    return pytest.mark.parametrize("release", cases)


each_release = each_release_with("release.json")  # 0.1.0 has none: its protocol and its program are gone


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:.*verification.k")  # settings of an old order file that no longer apply
@each_release_with("checks.json", HOME_MARKS)
@pytest.mark.long
def test_the_stored_home_of_each_release_opens_completely(release, tmp_path, all_cores):
    found = outcomes(release, json.loads((release / "checks.json").read_text()), tmp_path.resolve())
    expected = expected_outputs(release)
    assert len(found) == len(expected) > 0
    lost = [
        line
        for check, today in found
        for line in lost_values(expected[check["what"]], today, check["what"], exact=check.get("exact", False))
    ]
    assert lost == []


@pytest.mark.parametrize(
    ("recorded", "today", "lost"),
    [
        ({"cost": 4}, {"cost": 4, "new": 1}, []),
        ({"purse": 4, "notes": []}, {"escrow": 4}, []),
        ({"id": "3oJbjWRb", "job_id": "3oJbjWRb"}, {"job_id": "3oJbjWRb"}, []),
        ({"cost": 4}, {"cost": 5}, [".cost was 4 and is 5"]),
        ({"left": False}, {"left": 0}, [".left was False and is 0"]),
        ({"cost": 4, "steps": 4}, {"steps": 4}, [".cost is gone and was 4"]),
        ({"cost": 4, "steps": 4}, {"units": 4}, [".steps is gone and was 4"]),
        ({"settings": {"epochs": 3}}, {"settings": {"rounds": 3}}, [".settings.epochs is gone and was 3"]),
        ({"a.txt": 3}, {"b.txt": 3}, [".a.txt is gone and was 3"]),
        ({"jobs": [1, 2]}, {"jobs": [1]}, [".jobs had 2 entries and has 1"]),
    ],
)
def test_a_key_may_be_renamed_and_a_value_may_not_be_lost(recorded, today, lost):
    assert lost_values(recorded, today) == lost


def test_the_version_is_new_and_heads_the_changelog():
    changelog = (RELEASES.parent.parent / "CHANGELOG.md").read_text()
    newest, *released = re.findall(r"^## (\S+) \((.*)\)", changelog, re.MULTILINE)
    assert {f"commit {path.parent.name}" for path in RELEASES.glob("*/checks.json")} == {what for _, what in released}
    assert cyxnode.__version__ == newest[0] and newest[0] not in dict(released)
    assert CliRunner().invoke(cli, ["--version"]).output == f"cyxnode, version {newest[0]}\n"


def test_type_checkers_see_the_public_names():
    stub = ast.parse(Path(cyxnode.__file__).with_suffix(".pyi").read_text()).body
    homes = {one.names[0].asname: f"cyxnode.{one.module}" for one in stub if isinstance(one, ast.ImportFrom)}
    assert sorted(homes) == sorted(cyxnode._HOMES) and homes.keys() >= {*cyxnode.__all__, "Result"}
    assert all(getattr(import_module(home), name) is getattr(cyxnode, name) for name, home in homes.items())
    assert sorted(ast.literal_eval(stub[-1].value)) == cyxnode.__all__


@each_release
def test_other_message_types_come_with_a_higher_protocol_version(release):
    """A wider bound or a new value changes no vector, and still makes the release reject today's messages."""
    recorded = json.loads((release / "release.json").read_text())
    same_types = message_types_digest() == recorded["message_types_sha256"]
    assert same_types or recorded["protocol_version"] < PROTOCOL_VERSION, "raise PROTOCOL_VERSION"


@each_release
def test_another_solana_program_comes_with_a_higher_chain_format(release):
    """Otherwise that release would open today's chain and install its older program."""
    recorded = json.loads((release / "release.json").read_text())
    same_program = sha256(program_elf()).hexdigest() == recorded["program_sha256"]
    assert same_program or CHAIN_FORMAT.version > recorded["chain_format"], "add a migration to CHAIN_FORMAT"
