"""Programs written against a release keep working, and what it stored opens whole (docs/guides/upgrading.md)."""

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
from releases.public_surface import Surface, breaking_changes
from releases.stored_home import expected_outputs, outcomes, without_new_keys
from support.network.protocol_vectors import current_vectors, message_types_digest
from support.processes.script_sandbox import needs_bubblewrap

RELEASES = Path(__file__).parent
DEFAULTS_THAT_0_2_0_CHANGED = (
    "run > --stake",
    "wallet stake > --name",
    *(f"sim {command} > --{flag}" for command in ("run", "sweep") for flag in ("jobs", "minutes", "peers")),
)
"""An option has one default. test_first_release_commands.py shows where that of 0.1.0 is taken instead."""
LIMITS_THAT_0_6_0_LIFTED = ("command cyxnode chat > --num-predict", "python cyxnode.chat > (max_tokens)")
"""A chat's response has no default limit any more. One that ended within the former limit is unchanged."""
HOME_MARKS = {"6433ccb1": [needs_bubblewrap]}  # Its nodes resume script jobs.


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
    today = {check["what"]: without_new_keys(now, expected[check["what"]]) for check, now in found}
    assert len(today) == len(found) > 0
    assert today.keys() == expected.keys()
    for what, output in today.items():
        assert output == expected[what], what


@pytest.mark.slow
@each_release_with("surface.json")
def test_commands_python_names_routes_and_metrics_of_a_release_still_work(release):
    released = json.loads((release / "surface.json").read_text())
    for name in DEFAULTS_THAT_0_2_0_CHANGED if release.name == "145b2eb" else ():
        del released[f"command cyxnode {name}"]["default"]
    for name in released.keys() & LIMITS_THAT_0_6_0_LIFTED:
        released[name]["default"] = None
    # Only the page itself loaded its scripts and style sheets, whose names now change with every build.
    released = {name: entry for name, entry in released.items() if not re.search(r" GET /\w+\.(js|css)$", name)}
    assert breaking_changes(released, Surface()) == []


def test_the_only_defaults_that_are_excused_are_those_on_which_the_releases_disagree():
    first, second = (json.loads((RELEASES / name / "surface.json").read_text()) for name in ("145b2eb", "156f1690"))
    differing = {
        name for name in first.keys() & second.keys() if first[name].get("default") != second[name].get("default")
    }
    assert differing == {f"command cyxnode {name}" for name in DEFAULTS_THAT_0_2_0_CHANGED}


def test_the_version_is_new_and_heads_the_changelog():
    changelog = (RELEASES.parent.parent / "CHANGELOG.md").read_text()
    newest, *released = re.findall(r"^## (\S+) \((.*)\)", changelog, re.MULTILINE)
    assert {f"commit {path.parent.name}" for path in RELEASES.glob("*/checks.json")} == {what for _, what in released}
    assert cyxnode.__version__ == newest[0] and newest[0] not in dict(released)
    assert CliRunner().invoke(cli, ["--version"]).output == f"cyxnode, version {newest[0]}\n"


def test_every_returned_type_is_exported():
    """`RunView` is reached only through a property. Its attributes are public, and its name is not."""
    returned = {name.split()[1] for name in Surface() if name.startswith("python ")}
    assert {name.removeprefix("cyxnode.") for name in returned} == {*cyxnode.__all__, "RunView"}


def test_type_checkers_see_the_public_names():
    stub = ast.parse(Path(cyxnode.__file__).with_suffix(".pyi").read_text()).body
    homes = {one.names[0].asname: f"cyxnode.{one.module}" for one in stub if isinstance(one, ast.ImportFrom)}
    assert sorted(homes) == sorted(cyxnode._HOMES) and homes.keys() >= {*cyxnode.__all__, "Result"}
    assert all(getattr(import_module(home), name) is getattr(cyxnode, name) for name, home in homes.items())
    assert sorted(ast.literal_eval(stub[-1].value)) == cyxnode.__all__


@pytest.mark.parametrize(
    ("today", "breaks"),
    [
        ({"run > --n": {"default": 1, "max": 9}, "run > --new": {"required": False}}, []),
        ({}, ["run > --n is gone"]),
        ({"run > --n": {"default": 2, "max": 5}}, ["run > --n: default was 1 and is 2"]),
        ({"run > --n": {"default": 1, "max": 4}}, ["run > --n: max was 5 and is 4"]),
        ({"run > --n": {"default": 1}, "run > --new": {"required": True}}, ["run > --new is new and required"]),
    ],
)
def test_only_what_callers_notice_is_a_breaking_change(today, breaks):
    assert breaking_changes({"run": {}, "run > --n": {"default": 1, "max": 5}}, {"run": {}} | today) == breaks


@each_release
def test_other_message_types_come_with_a_higher_protocol_version(release):
    """A wider bound or a new value changes no vector, and still makes the release reject today's messages."""
    recorded = json.loads((release / "release.json").read_text())
    same_types = message_types_digest() == recorded["message_types_sha256"]
    assert same_types or recorded["protocol_version"] < PROTOCOL_VERSION, "raise PROTOCOL_VERSION"


@each_release_with("additions.json")
def test_the_messages_that_a_release_added_to_its_protocol_keep_their_bytes(release):
    recorded = json.loads((release / "release.json").read_text())
    same_bytes = json.loads((release / "additions.json").read_text()).items() <= current_vectors().items()
    assert same_bytes or recorded["protocol_version"] < PROTOCOL_VERSION, "raise PROTOCOL_VERSION"


@each_release
def test_another_solana_program_comes_with_a_higher_chain_format(release):
    """Otherwise that release would open today's chain and install its older program."""
    recorded = json.loads((release / "release.json").read_text())
    same_program = sha256(program_elf()).hexdigest() == recorded["program_sha256"]
    assert same_program or CHAIN_FORMAT.version > recorded["chain_format"], "add a migration to CHAIN_FORMAT"
