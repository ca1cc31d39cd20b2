"""A temporary network's home loses its keys and caches, and keeps the results at their paths."""

import shutil

import pytest

from cyxnode.client.local.temporary_home import temporary_home
from cyxnode.client.requester.stored_limits import TRAIN, stored_limits
from support.harness.script_folders import write_files

NETWORK_FILES = [
    "chain.log", "network.toml", "models/a.json", "node1/key.json", "node1/data/blob", "requester/key.json",
    "requester/journal/1", "requester/gateway-keys/keys.json", "captures/a.cached",
]  # fmt: skip
RESULTS = ["requester/results/job.adapter/weights", "requester/gateway-keys/own/files/a.data", "my-output/weights"]


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("CYXNODE_HOME", str(tmp_path))
    return tmp_path


def files_in(folder):
    return {path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file()}


def test_results_stay_and_their_place_is_reported(home):
    lines = []
    with temporary_home(lines.append) as folder:
        write_files(folder, dict.fromkeys([*NETWORK_FILES, *RESULTS], ""))
    assert folder.is_relative_to(home) and files_in(folder) == set(RESULTS)
    assert lines == [f"the network's results stay in {folder}"]


def test_a_home_without_results_leaves_nothing(home):
    lines = []
    with temporary_home(lines.append) as folder:
        write_files(folder, dict.fromkeys(NETWORK_FILES, ""))
        (folder / "requester/results").mkdir()
    assert not lines and not any(folder.parent.iterdir())


def test_the_home_of_a_killed_program_is_cleaned_and_a_running_one_is_not(home):
    with temporary_home(print) as running:
        write_files(running, dict.fromkeys([*NETWORK_FILES, *RESULTS], ""))
        killed = shutil.copytree(running, running.with_name("killed"))
        killed.with_suffix(".lock").touch()
        with temporary_home(print):
            assert files_in(killed) == set(RESULTS) < files_in(running)


def test_the_limits_for_the_users_own_network_do_not_apply(home):
    (home / "config.toml").write_text('[submit.train]\nnode = "alice"\nno_jury = true\n')
    with temporary_home(print) as folder:
        assert stored_limits(folder, TRAIN, {}) == {}


def test_a_test_without_a_home_of_its_own_stays_out_of_the_developers(tmp_path_factory):
    with temporary_home(print) as folder:
        assert folder.is_relative_to(tmp_path_factory.getbasetemp())
