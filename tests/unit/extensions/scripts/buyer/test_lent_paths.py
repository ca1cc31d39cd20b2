"""What `--lent` does to a job's order, its upload and its checks."""

import pytest

from cyxnode.extensions.scripts.buyer.rerun import ScriptChanges, check_rerun
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.lent_mounts import LentMount
from cyxnode.protocol.limits.lending import FOLDERS_PER_JOB_MAX
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import check_command, unpacked, write_files

FILES = {
    ".git/HEAD": "",
    ".gitignore": "ignored/\n",
    "code/train.py": "open('data/train.csv')",
    "code/data/train.csv": "local",
    "code/data2/kept.csv": "",
    "code/my set [1]/a.csv": "",
    "code/ignored/cifar/batch": "",
    "data/other.csv": "",
    "../elsewhere/big.csv": "",
}
SENT = {".gitignore", "code/train.py", "code/data/train.csv", "code/data2/kept.csv", "code/my set [1]/a.csv"}
SENT |= {"data/other.csv"}


@pytest.fixture
def check(tmp_path, monkeypatch):
    monkeypatch.chdir(write_files(tmp_path / "project", FILES) / "code")
    return lambda line, **settings: check_command(tmp_path / "home", line, **settings)


def test_a_name_alone_changes_nothing_of_the_upload(check):
    checked = check("train.py --data /lent/scans/train", lent="scans")
    assert checked.order.lent == (LentMount("scans"),) and set(checked.selection.sizes) == SENT
    assert "the job asks for the lent folder scans, to read it at /lent/scans" in checked.notes()
    assert not checked.warnings


@pytest.mark.parametrize(
    ("typed_path", "path", "hidden"),
    [
        ("data", "code/data", {"code/data/train.csv"}),
        ("./data/", "code/data", {"code/data/train.csv"}),
        ("../data", "data", {"data/other.csv"}),
        ("my set [1]", "code/my set [1]", {"code/my set [1]/a.csv"}),
        ("new/folder", "code/new/folder", set()),
    ],
)
def test_a_path_is_read_from_the_start_and_sent_as_an_empty_folder(check, tmp_path, typed_path, path, hidden):
    checked = check("train.py data/train.csv", lent=[f"scans={typed_path}"], include=["data/train.csv"])
    assert checked.order.lent == (LentMount("scans", path),) and not checked.warnings
    assert set(unpacked(checked.request(tmp_path / "home" / "requester"))) == SENT - hidden | {f"{path}/.keep"}


@pytest.mark.parametrize(
    ("line", "path"),
    [
        ("train.py --data ignored/cifar", "ignored/cifar"),
        ("train.py --root ignored", "ignored/cifar"),
        ("train.py --data ignored/cifar/batch", "ignored"),
        ("python only-there/prepare.py", "only-there"),
    ],
)
def test_no_check_demands_what_a_lent_folder_replaces(check, line, path):
    with pytest.raises(LocalError):
        check(line)
    assert not check(line, lent=[f"scans={path}"]).warnings


def test_a_link_to_the_local_copy_needs_no_option(check, tmp_path):
    (tmp_path / "project/code/linked").symlink_to(tmp_path / "elsewhere")
    assert set(check("train.py linked/big.csv", lent=["scans=linked"]).selection.sizes) == SENT


@pytest.mark.parametrize(
    ("texts", "problem"),
    [
        (["./data"], "is not the name of a lent folder"),
        (["x" * 65], "is not the name of a lent folder"),
        (["scans=/data"], "lies outside the upload"),
        (["scans=~/data"], "lies outside the upload"),
        (["scans=../../data"], "lies outside the upload"),
        (["scans="], "would hide the script"),
        (["scans=.."], "would hide the script"),
        (["scans=train.py"], "would hide the script"),
        (["scans=train.py/data"], "code/train.py is a file"),
        (["a=data", "b=data/more"], "several folders would be at or below code/data"),
        ([f"n{number}" for number in range(FOLDERS_PER_JOB_MAX + 1)], "at most 16 lent folders"),
    ],
)
def test_a_wrong_value_is_refused(check, texts, problem):
    with pytest.raises(LocalError, match=problem) as error:
        check("train.py", lent=texts)
    assert error.value.field == "lent"


def test_a_rerun_keeps_the_folders_and_can_put_another_in_a_place(check, tmp_path):
    first = check("train.py", lent=["scans=data", "models"])

    def rerun(*texts):
        return check_rerun(first.recipe, ScriptChanges(lent=texts), JobTerms(), tmp_path / "home").order.lent

    assert rerun() == first.order.lent
    assert rerun("scans-v2=./data") == (LentMount("models"), LentMount("scans-v2", "code/data"))
