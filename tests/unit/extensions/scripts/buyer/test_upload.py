"""Which files of a script's folder are sent, and in which blobs."""

import json
import os
import random

import pytest
from solders.keypair import Keypair

from cyxnode import LocalError, ScriptJob
from cyxnode.extensions.scripts.buyer import packing
from cyxnode.extensions.scripts.buyer.job import check_script
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.limits.scripts import INPUT_BLOBS_MAX, INPUT_FILES_MAX
from cyxnode.protocol.order import decode_order, encode_order
from cyxnode.scheduler.buyer.terms import JobTerms
from support.harness.script_folders import git, needs_git, unpacked, write_files

JOB = "5oh1aQkP9cy9xZExjufChF1uCCW6Qdo6y3DAMQ46SZa7"


def checked(folder, /, *args, **settings):
    write_files(folder, {"train.py": "print(1)"})
    return check_script(ScriptJob(folder / "train.py", args, **settings), JobTerms(), folder / "state")


def test_secrets_environments_and_earlier_results_stay_here(tmp_path):
    private_names = [
        ".env", ".env.local", ".git/config", "env/pyvenv.cfg", "__pycache__/a.pyc", "state/home.json", "tokens.txt",
        "old/key.json", "old/journal/1", f"out/{JOB}.files/model.bin", f"out/{JOB}.log",
    ]  # fmt: skip
    folder = write_files(tmp_path / "project", dict.fromkeys([*private_names, "src/model.py"], "A=1"))
    os.mkfifo(folder / "pipe")
    script = checked(folder, secrets_file=folder / "tokens.txt")
    assert set(script.selection.sizes) == {"train.py", "src/model.py"}
    assert "not sent (special files): pipe" in script.notes()
    with_all = checked(folder, include=["**/*"], secrets_file=folder / "tokens.txt")
    assert set(with_all.selection.sizes) == {"train.py", "src/model.py"}
    with pytest.raises(LocalError, match="holds keys or secrets"):
        checked(folder, include=["state/home.json"])


@needs_git
def test_the_ignored_files_are_those_that_git_ignores(tmp_path):
    names = [
        "a.log", "keep.log", "sub/b.log", "sub/c.tmp", "data/big.bin", "data/keep.csv", "build/x", "sub/build", "top",
        "sub/top", "deep/a/b.txt", "deep/a/c.bin", "cache/keep.log", "local.txt", "with space.txt", "#note",
    ]  # fmt: skip
    folder = write_files(tmp_path / "project", dict.fromkeys([*names, "train.py"], ""))
    rules = "data/*\r\n!data/keep.csv\r\nbuild/\n/top\ndeep/**\n!deep/**/\n!deep/**/*.txt\ncache/\n\\#note\nwith*\n"
    write_files(folder, {".gitignore": rules, "sub/.gitignore": "!b.log\n*.tmp\n"})
    git(tmp_path, "init")
    write_files(tmp_path, {".gitignore": "*.log\n!keep.log\n", ".git/info/exclude": "local.txt\n"})
    listing = git(folder, "ls-files", "-z", "--others", "--exclude-standard")
    assert set(checked(folder, folder=folder).selection.sizes) == set(listing.split("\0")[:-1])


@needs_git
@pytest.mark.parametrize("setup", ["default", "configured", "worktree", "ignore case"])
def test_global_patterns_and_tracked_files_count_as_for_check_ignore(tmp_path, monkeypatch, setup):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    write_files(tmp_path, {"config/git/ignore": "*.private\n/top\n", "patterns": "*.mine\n!\n"})
    tracked_names = ["data/split.csv", "data/deep/labels.csv", "old.private", "train.py", ".gitignore"]
    folder = write_files(tmp_path / "project", dict.fromkeys(tracked_names, "data/\n!kept.private\n!*.txt\n"))
    git(folder, "init")
    git(folder, "add", "--force", ".")
    git(folder, "commit", "-m", "Begin")
    write_files(folder, {".git/info/exclude": "local\n"})
    if setup == "configured":
        git(folder, "config", "core.excludesFile", str(tmp_path / "patterns"))
    elif setup == "ignore case":
        git(folder, "config", "core.ignoreCase", "true")
    elif setup == "worktree":
        git(folder, "worktree", "add", "../other")
        folder = tmp_path / "other"
    names = ["a.private", "B.PRIVATE", "kept.private", "a.mine", "top", "sub/top", "local", "data/a.txt", "data/deep/b"]
    write_files(folder, dict.fromkeys(names, ""))
    ignored_names = git(folder, "check-ignore", *names, *tracked_names).splitlines()
    assert set(checked(folder).selection.sizes) == {*names, *tracked_names} - set(ignored_names)


def pem(label):
    return f"-----BEGIN {label}-----\nZHVtbXk=\n-----END {label}-----\n"


KEYPAIR = json.dumps(list(bytes(Keypair.from_seed(bytes(32)))))
KEY_FILES = {
    "prod.env": "A=1",
    "kaggle.json": "{}",
    "keys/id_ed25519": "",
    "client_secret_12.apps.json": "{}",
    ".streamlit/secrets.toml": "",
    "deploy": pem("OPENSSH PRIVATE KEY"),
    "server.pem": pem("CERTIFICATE") + pem("RSA PRIVATE KEY").replace("\n", "\r\n"),
    "backup.asc": pem("PGP PRIVATE KEY BLOCK"),
    "account.json": json.dumps({"type": "service_account", "private_key": pem("PRIVATE KEY")}),
    "wallet.json": KEYPAIR,
    "token.txt": f"hf_{'a' * 34}\n",
}
ORDINARY_FILES = {
    "tokenizer.json": "{}",
    "keys.txt": "cat\ndog\n",
    "keys/id_ed25519.pub": "ssh-ed25519 AAAA",
    "ca.pem": pem("CERTIFICATE"),
    "public.key": pem("PUBLIC KEY"),
    "digit.json": json.dumps(list(range(64))),
    "parse.py": f'TOO_SHORT = """\n{pem("PRIVATE KEY")}"""',
    "grid.env/maze.txt": "",
    "pages/home.json": "{}",
}


def test_key_files_are_named_and_sent_only_by_their_own_path(tmp_path):
    folder = write_files(tmp_path, KEY_FILES | ORDINARY_FILES)
    for include in ([], ["keys"], ["**/*"]):
        selection = checked(folder, include=include).selection
        assert set(selection.sizes) == {*ORDINARY_FILES, "train.py"}
        assert selection.left_out == dict.fromkeys(KEY_FILES, "secrets")
    assert set(checked(folder, include=list(KEY_FILES)).selection.sizes) >= set(KEY_FILES)


def test_any_cyxnode_home_and_any_download_stays_here(tmp_path):
    names = ["a/network/token", "b/config.toml", "b/node/key.json", "b/node/journal/1", "so-far/.cyxnode-download"]
    folder = write_files(tmp_path, dict.fromkeys([*names, "so-far/last.pt"], "") | {"a/home.json": KEYPAIR})
    script = checked(folder)
    assert set(script.selection.sizes) == {"train.py"}
    assert script.notes() == ["not sent (cyxnode homes): a, b", "not sent (results of earlier jobs): so-far"]
    for pattern in ("so-far", "so-far/*.pt"):
        assert "so-far/last.pt" in checked(folder, include=[pattern]).selection.sizes
    with pytest.raises(LocalError, match="holds keys"):
        checked(folder, include=["b/config.toml"])
    with pytest.raises(LocalError, match="holds your keys"):
        checked(folder / "a")


def test_a_link_to_something_uploaded_arrives_as_a_copy(tmp_path):
    files = {
        "configs/a.yaml": "a",
        "configs/prod.env": "",
        "common/b.yaml": "b",
        "data/x": "",
        ".gitignore": "data\nold",
    }
    folder = write_files(tmp_path / "project", files)
    links = {
        "all": "configs", "default.yaml": "configs/a.yaml", "chain": "default.yaml", "configs/more": "../common",
        "key": "configs/prod.env", "x": "data/x", "old": "common", "gone": "no", "self": "self",
    }  # fmt: skip
    for name, target in links.items():
        (folder / name).symlink_to(target)
    sent = unpacked(checked(folder).request(tmp_path / "identity"))
    copies = ["all/a.yaml", "all/more/b.yaml", "default.yaml", "chain", "configs/more/b.yaml"]
    names = [*copies, "configs/a.yaml", "common/b.yaml", ".gitignore", "train.py"]
    assert sent == {name: (folder / name).read_bytes() for name in names}


def test_a_copy_for_a_link_may_make_an_upload_large(tmp_path):
    with (tmp_path / "step-9.pt").open("wb") as file:
        file.truncate(600 * 10**6)
    (tmp_path / "last.pt").symlink_to("step-9.pt")
    script = checked(tmp_path)
    assert "last.pt" in script.selection.sizes and script.is_large


@pytest.mark.parametrize(("target", "pattern"), [("a.csv", "data"), (".", "data"), (".", "data/*.csv")])
def test_a_link_out_of_the_folder_is_sent_or_excluded_or_refuses_the_job(tmp_path, target, pattern):
    folder = write_files(tmp_path / "project", {"train.py": ""})
    (folder / "data").symlink_to(write_files(tmp_path / "outside", {"a.csv": "1"}) / target)
    with pytest.raises(LocalError, match=r"the link data leads out of the upload.*--include data.*--exclude /data"):
        checked(folder)
    assert len(checked(folder, include=[pattern]).selection.sizes) == 2
    assert checked(folder, exclude=["data"]).selection.left_out == {"data": "excluded"}
    assert checked(write_files(folder, {".gitignore": "data"})).selection.left_out == {"data": "ignored by .gitignore"}


@pytest.mark.parametrize("links", [{"a/up": ".."}, {"a/next": "../b", "b/next": "../a"}])
def test_links_in_a_circle_refuse_the_job(tmp_path, links):
    folder = write_files(tmp_path, {"a/file": "", "b/file": ""})
    for name, target in links.items():
        (folder / name).symlink_to(target)
    with pytest.raises(LocalError, match="leads in a circle"):
        checked(folder)


@pytest.mark.parametrize("change_count", [packing.READ_TRIES - 1, packing.READ_TRIES])
def test_a_file_that_changes_while_it_is_read_is_read_again_or_refuses_the_job(tmp_path, monkeypatch, change_count):
    folder = write_files(tmp_path / "project", {"model": "old" * 9})
    versions = [b"new" * (1 + count) for count in range(change_count)]
    read_chunks = packing._read_chunks

    def read_during_a_write(path, statuses):
        for chunk in read_chunks(path, statuses):
            yield chunk
            if path.endswith("model") and versions:
                (folder / "model").write_bytes(versions.pop())

    monkeypatch.setattr(packing, "_read_chunks", read_during_a_write)
    if change_count < packing.READ_TRIES:
        assert unpacked(checked(folder).request(tmp_path / "identity")) == {"model": b"new", "train.py": b"print(1)"}
    else:
        with pytest.raises(LocalError, match="model keeps changing"):
            checked(folder).request(tmp_path / "identity")


@pytest.mark.slow
@pytest.mark.parametrize("new_size", [0, 40 * 1024**2])
def test_a_large_file_is_sent_as_it_was_read_whatever_happens_to_it_later(tmp_path, new_size):
    folder = write_files(tmp_path / "project", {"model": b"\2" * 40 * 1024**2})
    request = checked(folder).request(tmp_path / "identity")
    (folder / "model").write_bytes(bytes(new_size))
    assert unpacked(request)["model"].count(2) == 40 * 1024**2


def test_names_arrive_as_they_are_spelled_or_are_refused(tmp_path):
    names = ["caf\u00e9", "cafe\u0301", " a b ", "-x", "数据/一.txt", "a:b*?", "🙂"]
    script = checked(write_files(tmp_path / "project", dict.fromkeys([*names, "Icon\r"], "")))
    assert set(unpacked(script.request(tmp_path / "identity"))) == {*names, "train.py"}
    for number, name in enumerate(["a\\b.png", "9.41\u202fAM.png"]):
        folder = write_files(tmp_path / str(number), {name: ""})
        with pytest.raises(LocalError, match="rename it"):
            checked(folder)
        assert checked(folder, exclude=["*.png"]).selection.left_out == {name: "excluded"}


def test_ignored_data_is_named_and_can_be_included(tmp_path):
    folder = write_files(tmp_path, {".gitignore": "data/\n*.py\n", "data/a.csv": "1", "data/b.txt": "2", "big.bin": ""})
    assert set(checked(folder, exclude=["*.bin"]).selection.sizes) == {".gitignore", "train.py"}
    with pytest.raises(LocalError, match=r"will not find its argument data/a\.csv"):
        checked(folder, "--data=data/a.csv")
    for pattern, count in {"data": 2, "data/*.csv": 1, "./data/a.csv": 1}.items():
        script = checked(folder, "--data=data/a.csv", include=[pattern])
        assert sum(path.startswith("data/") for path in script.selection.sizes) == count
        assert not any("will not find" in note for note in script.notes())


def test_the_blobs_hold_every_file_and_no_secret(tmp_path):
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
