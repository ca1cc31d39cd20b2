"""Which files of a script's folder are sent, and in which blobs."""

import os
import random
import shutil
import subprocess

import pytest

from cyxnode import LocalError, ScriptJob
from cyxnode.client.scripts import packing
from cyxnode.client.scripts.job import check_script
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.limits.scripts import INPUT_BLOBS_MAX, INPUT_FILES_MAX
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.protocol.scripts import read_manifest
from cyxnode.scheduler.buyer.terms import JobTerms

JOB = "5oh1aQkP9cy9xZExjufChF1uCCW6Qdo6y3DAMQ46SZa7"


def write_files(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return folder


def checked(folder, *args, **settings):
    write_files(folder, {"train.py": "print(1)"})
    return check_script(ScriptJob(folder / "train.py", args, **settings), JobTerms(), folder / "state")


def unpacked(request):
    files = read_manifest(request.blobs[request.order.manifest]).files
    return {entry.path: bytes(request.blobs[entry.cid][entry.offset :][: entry.size]) for entry in files}


def test_secrets_environments_links_and_earlier_results_stay_here(tmp_path):
    private_names = [
        ".env", ".env.local", ".git/config", "env/pyvenv.cfg", "__pycache__/a.pyc", "state/home.json", "tokens.txt",
        "old/key.json", "old/journal/1", f"out/{JOB}.files/model.bin", f"out/{JOB}.log",
    ]  # fmt: skip
    folder = write_files(tmp_path / "project", dict.fromkeys([*private_names, "src/model.py"], "A=1"))
    (folder / "link").symlink_to(write_files(tmp_path, {"outside": "private"}) / "outside")
    (folder / "loop").symlink_to(folder)
    os.mkfifo(folder / "pipe")
    script = checked(folder, secrets_file=folder / "tokens.txt")
    assert set(script.selection.sizes) == {"train.py", "src/model.py"}
    assert "not sent (links): link, loop; --include PATH sends one" in script.notes()
    assert "not sent (special files): pipe" in script.notes()
    with_all = checked(folder, include=["**/*"], secrets_file=folder / "tokens.txt")
    assert set(with_all.selection.sizes) == {"train.py", "src/model.py", "link"}
    with pytest.raises(LocalError, match="holds keys or secrets"):
        checked(folder, include=["state/home.json"])


@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_the_ignored_files_are_those_that_git_ignores(tmp_path):
    names = [
        "a.log", "keep.log", "sub/b.log", "sub/c.tmp", "data/big.bin", "data/keep.csv", "build/x", "sub/build", "top",
        "sub/top", "deep/a/b.txt", "deep/a/c.bin", "cache/keep.log", "local.txt", "with space.txt", "#note",
    ]  # fmt: skip
    folder = write_files(tmp_path / "project", dict.fromkeys([*names, "train.py"], ""))
    rules = "data/*\r\n!data/keep.csv\r\nbuild/\n/top\ndeep/**\n!deep/**/\n!deep/**/*.txt\ncache/\n\\#note\nwith*\n"
    write_files(folder, {".gitignore": rules, "sub/.gitignore": "!b.log\n*.tmp\n"})
    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    write_files(tmp_path, {".gitignore": "*.log\n!keep.log\n", ".git/info/exclude": "local.txt\n"})
    command = ["git", "-c", "core.excludesFile=", "ls-files", "-z", "--others", "--exclude-standard"]
    listing = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True).stdout
    assert set(checked(folder).selection.sizes) == set(listing.split("\0")[:-1])


def test_ignored_data_is_named_and_can_be_included(tmp_path):
    folder = write_files(tmp_path, {".gitignore": "data/\n*.py\n", "data/a.csv": "1", "data/b.txt": "2", "big.bin": ""})
    script = checked(folder, "--data=data/a.csv", exclude=["*.bin"])
    assert set(script.selection.sizes) == {".gitignore", "train.py"}
    assert "will not find its argument data/a.csv" in script.notes()[-1]
    for pattern, count in {"data": 2, "data/*.csv": 1, "./data/a.csv": 1}.items():
        script = checked(folder, "--data=data/a.csv", include=[pattern])
        assert sum(path.startswith("data/") for path in script.selection.sizes) == count
        assert not any("will not find" in note for note in script.notes())


def test_the_blobs_hold_every_file_and_no_secret(tmp_path, monkeypatch):
    monkeypatch.setattr(packing, "MAPPED_MIN_BYTES", 700_000)
    randomness = random.Random(0)
    sizes = [0, 1, 1, 262_144, 600_000, 800_000, *[3_000] * 40]
    files = {f"data/é {number}": randomness.randbytes(size) for number, size in enumerate(sizes)}
    folder = write_files(tmp_path / "project", files)
    (folder / "out").mkdir()
    request = checked(folder, secrets={"TOKEN": "hf_private"}).request(tmp_path / "identity")
    assert unpacked(request) == {**files, "train.py": b"print(1)", "out/.keep": b""}
    assert [cid_of(blob) for blob in request.blobs.values()] == list(request.blobs) == list(request.order.blobs)
    assert decode_order(encode_order(request.order)) == request.order
    assert request.secrets == {"TOKEN": "hf_private"}
    assert b"hf_private" not in encode_order(request.order) + repr(request.flat()).encode()


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(250, 2_000_000), (1_250, 400_000), (20_000, 25_000)])
def test_one_changed_file_changes_under_a_hundredth_of_500_mb(count, size):
    sizes = {f"data/{number}": size for number in range(count)} | {"train.py": 5_000}
    groups = set(map(tuple, packing.blob_groups(sizes)))
    removed = {path: size for path, size in sizes.items() if path != "data/7"}
    for changed_sizes in (sizes | {"train.py": 90_000}, sizes | {"a new file": 300_000}, removed):
        new_groups = [
            paths for paths in packing.blob_groups(changed_sizes) if tuple(paths) not in groups or "train.py" in paths
        ]
        assert sum(changed_sizes[path] for paths in new_groups for path in paths) <= 5_000_000


@pytest.mark.slow
def test_the_largest_folder_fits_into_an_order():
    sizes = {str(number): 10**6 for number in range(INPUT_FILES_MAX)}
    groups = packing.blob_groups(sizes)
    assert len(groups) < INPUT_BLOBS_MAX
    assert sorted(path for paths in groups for path in paths) == sorted(sizes)
