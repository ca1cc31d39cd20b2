"""A job at a limit of docs/reference/limits.md is accepted, and one beyond it is refused before it is sent."""

import os

import pytest

from cyxnode.extensions.scripts.buyer import packing, selection
from cyxnode.extensions.scripts.buyer.sync import check_patterns
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits import scripts as limits
from cyxnode.protocol.limits.compute import GPUS_MAX
from cyxnode.protocol.limits.data import STORED_MAX_BYTES
from cyxnode.protocol.limits.shared import SPEC_MAX_BYTES
from cyxnode.protocol.order import decode_order, encode_order
from support.harness.script_folders import check_command, write_files


def names(count):
    return {f"V{number}": "1" for number in range(count)}


def long_path(length):
    return "/".join(["d" * 199] * 5) + "/" + "f" * (length - 1_000)


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", {"train.py": ""}))
    return tmp_path / "project"


@pytest.fixture
def check(project, tmp_path):
    return lambda line="train.py", **settings: check_command(tmp_path / "home", line, **settings)


@pytest.fixture
def send(check, tmp_path):
    """Returns the order as a worker reads it."""
    return lambda **settings: decode_order(encode_order(check(**settings).request(tmp_path / "home" / "buyer").order))


@pytest.mark.parametrize(
    ("field", "limit", "settings"),
    [
        ("args", limits.ARGUMENTS_MAX, lambda count: {"line": "train.py" + " a" * (count - 1)}),
        ("args", limits.VALUE_MAX_CHARS, lambda count: {"line": "train.py " + "a" * count}),
        ("env", limits.VARIABLES_MAX, lambda count: {"env": names(count)}),
        ("env", limits.VALUE_MAX_CHARS, lambda count: {"env": {"A": "a" * count}}),
        ("secret", limits.VARIABLES_MAX, lambda count: {"secrets": names(count)}),
        ("secret", limits.VALUE_MAX_CHARS, lambda count: {"secrets": {"A": "a" * count}}),
        ("packages", limits.VARIABLES_MAX, lambda count: {"packages": list(names(count))}),
        ("timeout", limits.TIME_LIMIT_MAX_S, lambda count: {"timeout": f"{count}s"}),
        ("gpus", GPUS_MAX, lambda count: {"gpus": count}),
        ("args", SPEC_MAX_BYTES // 30_000, lambda count: {"secrets": dict.fromkeys(names(count), "a" * 30_000)}),
    ],
)
def test_a_setting_may_reach_its_limit_and_not_exceed_it(send, field, limit, settings):
    assert send(**settings(limit)).command[0] == "train.py"
    with pytest.raises(LocalError) as error:
        send(**settings(limit + 1))
    assert error.value.field == field


def test_the_default_time_limit_is_in_the_order(send):
    assert send().time_limit_s == limits.TIME_LIMIT_DEFAULT_S


def test_a_path_may_reach_its_limit(check, project):
    write_files(project, {long_path(limits.PATH_MAX_BYTES): ""})
    assert len(check().selection.sizes) == 2
    write_files(project, {long_path(limits.PATH_MAX_BYTES + 1): ""})
    with pytest.raises(LocalError, match="is longer than 1024 bytes"):
        check()


def test_a_file_that_no_node_would_store_is_refused_before_it_is_read(check, project):
    (project / "huge.bin").touch()
    os.truncate(project / "huge.bin", STORED_MAX_BYTES + 1)
    with pytest.raises(LocalError, match=r"huge\.bin has 68\.7\d? GB") as error:
        check()
    assert "--exclude /huge.bin" in error.value.fix and not check(exclude=["/huge.bin"]).is_large


def test_the_number_of_files_needs_a_confirmation_and_then_is_refused(check, project, monkeypatch):
    monkeypatch.setattr(selection, "LARGE_UPLOAD_FILES", 2)
    monkeypatch.setattr(selection, "INPUT_FILES_MAX", 3)
    for name, is_large in (("a", False), ("b", True)):
        (project / name).touch()
        assert check().is_large == is_large
    (project / "c").touch()
    with pytest.raises(LocalError, match="has more than 3 files"):
        check()


def test_a_list_of_files_that_a_worker_would_not_read_is_refused(send, monkeypatch):
    monkeypatch.setattr(packing, "MANIFEST_MAX_BYTES", 50)
    with pytest.raises(LocalError, match="the list of its files is too long"):
        send()


def test_links_to_folders_with_links_may_follow_each_other_up_to_a_limit(check, project):
    def add_link(number):
        (project / f"f{number}").mkdir(exist_ok=True)
        (project / f"f{number}" / "next").symlink_to(f"../f{number - 1}")

    write_files(project, {"f0/data": ""})
    for number in range(1, selection.LINK_DEPTH_MAX):
        add_link(number)
    assert f"f{number}/{'next/' * number}data" in check().selection.sizes
    add_link(number + 1)
    with pytest.raises(LocalError, match="cannot be sent as a copy"):
        check()


def test_patterns_may_reach_their_limits():
    patterns = ["a" * limits.PATTERN_MAX_CHARS] * limits.PATTERNS_MAX
    assert check_patterns(patterns) == tuple(patterns)
    for too_much in ([*patterns, "a"], [patterns[0] + "a"]):
        with pytest.raises(LocalError):
            check_patterns(too_much)
