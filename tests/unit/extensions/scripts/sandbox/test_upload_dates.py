"""The packages that a project with pins leaves open, from an index that states its upload times."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from http.server import SimpleHTTPRequestHandler

import pytest

from support.harness.script_folders import git, needs_git
from support.processes.script_packages import indexed_node, use_tiny_packages, write_wheel
from support.processes.script_sandbox import needs_bubblewrap

pytestmark = [needs_bubblewrap, needs_git, pytest.mark.slow]
RELEASES = [  # The node has numbers2 2.0 and torch 2.0.
    (100, "torch", "1.0"),
    (100, "numbers2", "1.0"),
    (100, "helper", "1.0"),
    (100, "addon", "1.0"),
    (100, "trainer", "1.0", "torch<2"),
    (90, "frames", "1.0", "numbers2", "helper", "torch"),
    (90, "hopeful", "1.0", "newcomer"),
    (90, "runner", "1.0", "trainer"),
    (70, "helper", "2.0"),
    (10, "helper", "3.0"),
    (10, "numbers2", "2.0"),
    (10, "addon", "2.0", "helper>=3"),
    (10, "trainer", "2.0", "torch"),
    (10, "newcomer", "1.0"),
]
NAMES = "numbers2 helper addon torch"


def days_ago(days: int) -> str:
    return f"{datetime.now(UTC) - timedelta(days):%Y-%m-%dT%H:%M:%SZ}"


@pytest.fixture
def node(tmp_path, monkeypatch):
    use_tiny_packages(tmp_path, monkeypatch)
    with indexed_node(tmp_path) as node:
        listings = {}
        for age_days, name, *details in RELEASES:
            wheel = write_wheel(tmp_path / "index" / name, name, *details)
            file = {"filename": wheel.name, "url": wheel.name, "hashes": {}, "upload-time": days_ago(age_days)}
            listings.setdefault(name, []).append(file)
        for name, files in listings.items():
            listing = {"meta": {"api-version": "1.1"}, "name": name, "files": files}
            (tmp_path / "index" / name / "index.json").write_text(json.dumps(listing))
        yield node


@pytest.fixture
def commit(tmp_path, monkeypatch):
    def git_files(age_days: int) -> dict[str, bytes]:
        (folder := tmp_path / "author").mkdir()
        monkeypatch.setenv("GIT_COMMITTER_DATE", days_ago(age_days))
        git(folder, "init", "--template=")
        git(folder, "commit", "--allow-empty", "-m", "Train")
        return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}

    return git_files


def declaring(file: str, *requirements: str) -> dict[str, str]:
    if file == "requirements.txt":
        return {file: "\n".join(requirements)}
    return {file: f'[project]\nname = "study"\nversion = "1"\ndependencies = {list(requirements)}'}


@pytest.mark.parametrize("file", ["requirements.txt", "pyproject.toml"])
class TestAProjectWithPins:
    @pytest.mark.parametrize("age_days", [1, 60])
    async def test_it_gets_the_versions_of_its_pins_whatever_its_commit(self, node, commit, file, age_days):
        files = declaring(file, "frames==1.0")
        assert await node.versions(NAMES, files=files | commit(age_days)) == "1.0 1.0 None 2.0"
        node.requests.clear()
        assert await node.versions(NAMES, files=files) == "1.0 1.0 None 2.0"
        assert node.requests == []

    async def test_its_newest_pin_dates_only_what_it_does_not_name(self, node, file):
        assert await node.versions(NAMES, files=declaring(file, "frames==1.0", "numbers2")) == "2.0 1.0 None 2.0"

    async def test_what_it_names_without_a_pin_is_the_newest_with_what_it_needs(self, node, commit, file):
        files = declaring(file, "frames==1.0", "addon") | commit(60)
        assert await node.versions(NAMES, files=files) == "1.0 3.0 2.0 2.0"

    async def test_a_recent_pin_gives_todays_versions(self, node, file):
        assert await node.versions(NAMES, files=declaring(file, "frames==1.0", "newcomer==1.0")) == "2.0 3.0 None 2.0"

    async def test_an_added_package_is_the_newest_with_what_it_needs(self, node, commit, file):
        files = declaring(file, "frames==1.0") | commit(60)
        assert await node.versions(NAMES, files=files, packages=("addon",)) == "1.0 3.0 2.0 2.0"

    async def test_todays_versions_stand_in_if_its_day_has_no_solution(self, node, commit, file):
        files = declaring(file, "frames==1.0", "hopeful==1.0") | commit(60)
        assert await node.versions(NAMES, files=files) == "2.0 3.0 None 2.0"

    async def test_what_is_installed_while_the_index_fails_is_not_reused(self, node, commit, file, monkeypatch):
        files = declaring(file, "frames==1.0") | commit(60)
        answer = SimpleHTTPRequestHandler.do_GET

        def fail_for_dates(handler) -> None:
            return handler.send_error(503) if handler.headers["User-Agent"] == "cyxnode" else answer(handler)

        with monkeypatch.context() as patch:
            patch.setattr(SimpleHTTPRequestHandler, "do_GET", fail_for_dates)
            assert await node.versions("helper", files=files) == "3.0"
        assert await node.versions("helper", files=files) == "1.0"
        node.requests.clear()
        assert (await node.versions("helper", files=files), node.requests) == ("1.0", [])

    async def test_its_day_does_not_cost_the_nodes_pytorch(self, node, commit, file):
        files = declaring(file, "frames==1.0", "runner==1.0") | commit(60)
        assert await node.versions("trainer torch", files=files) == "2.0 2.0"


async def test_a_project_without_pins_gets_todays_versions(node, commit):
    files = declaring("requirements.txt", "frames>=1") | commit(60)
    assert await node.versions(NAMES, files=files) == "2.0 3.0 None 2.0"
