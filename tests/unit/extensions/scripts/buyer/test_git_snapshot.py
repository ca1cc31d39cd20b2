"""The generated `.git` of an upload, compared with the real git in the author's folder."""

import pytest

from support.harness.script_folders import check_command, git, needs_git, unpacked, write_files

pytestmark = needs_git
COMMANDS = [
    "rev-parse HEAD",
    "rev-parse --short HEAD",
    "rev-parse --abbrev-ref HEAD",
    "log -1 --format=%H%an%ad%cd%B",
    "describe --always",
    "describe --tags --always",
    "describe --dirty --tags --long --always --match *[0-9]*",
    "status --porcelain",
    "diff HEAD --name-only",
    "ls-files",
]
FILES = {"train.py": "print(1)", "src/é b.py": "old token", "src/run.py": "", "prod.env": "private", "old.txt": "old"}


def repository(folder, *options):
    write_files(folder, FILES)
    (folder / "link.py").symlink_to("train.py")
    git(folder, "init", *options)
    git(folder, "add", ".")
    git(folder, "commit", "-m", "An earlier message")
    git(folder, "commit", "--allow-empty", "-m", "Train\n\nparent of nothing")
    return folder


def upload(tmp_path, script, **settings):
    checked = check_command(tmp_path / "home", str(script), **settings)
    return checked, write_files(tmp_path / "job", unpacked(checked.request(tmp_path / "identity")))


COMMIT = "commit --allow-empty -m Work"
SETUPS = {
    "clean": [],
    "sha256": ["tag v1 HEAD~"],
    "detached": ["checkout --detach"],
    "tagged": ["tag -a v1.2 -m Release"],
    "tags behind": ["tag -a v1.0 -m Release HEAD~", "tag v1.1", COMMIT, "tag best", COMMIT],
    "merged": ["tag v1 HEAD~", "checkout -b a/b HEAD~", "commit --allow-empty -m a", "merge --no-ff --no-edit @{-1}"],
    "edited": ["tag v1"],
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_git_answers_in_the_job_as_at_home(tmp_path, setup):
    folder = repository(tmp_path / "project", *["--object-format=sha256"] * (setup == "sha256"))
    for line in SETUPS[setup]:
        git(folder, *line.split())
    if setup == "edited":
        write_files(folder, {"src/é b.py": "new", "src/run.py": "1", "untracked.py": ""})
        (folder / "old.txt").unlink()
    (folder / "empty").mkdir()
    checked, job = upload(tmp_path, folder / "train.py")
    assert checked.commit == git(folder, "rev-parse", "HEAD").strip() + "-dirty" * (setup == "edited")
    assert {line: git(job, *line.split()) for line in COMMANDS} == {
        line: git(folder, *line.split()) for line in COMMANDS
    }
    assert ("+new" in git(job, "diff")) == (setup == "edited")
    assert "Train" in git(job, "log") or setup in ("tags behind", "merged")


@pytest.mark.slow
def test_it_holds_no_history_content_or_remote_and_does_not_change(tmp_path):
    folder = repository(tmp_path / "project")
    git(folder, "remote", "add", "origin", "https://ben:password@example.org/a")
    write_files(folder, {"src/é b.py": "new", "prod.env": "changed", "added.py": ""})
    git(folder, "add", "added.py")
    checked, job = upload(tmp_path, folder / "train.py")
    objects = git(job, "-c", "core.quotePath=true", "verify-pack", "-v", *job.glob(".git/objects/pack/*.idx"))
    ids = [line.split()[0] for line in objects.splitlines() if line.split()[1] in ("blob", "commit")]
    contents = "".join(git(job, "cat-file", "-p", object_id) for object_id in ids)
    assert "Train" in contents and not any(text in contents for text in ("old token", "private", "earlier", "print"))
    assert git(job, "remote") == "" and not (job / ".git/hooks").exists()
    assert " A added.py" in git(job, "status", "--porcelain")
    git(folder, "gc")
    write_files(folder, {"src/é b.py": "newer"})
    assert upload(tmp_path, folder / "train.py")[0].selection.generated == checked.selection.generated


def test_a_subfolder_has_the_commit_and_no_name_from_outside(tmp_path):
    folder = repository(tmp_path / "project")
    _, job = upload(tmp_path, folder / "src/run.py", folder=folder / "src")
    assert git(job, "rev-parse", "HEAD") == git(folder, "rev-parse", "HEAD")
    assert git(job, "status", "--porcelain") == git(job, "diff", "HEAD") == ""
    assert git(job, "ls-tree", "-r", "HEAD") == git(folder / "src", "ls-tree", "-r", "HEAD")


def test_no_program_of_the_repository_runs_and_its_index_is_unchanged(tmp_path):
    folder = repository(tmp_path / "project")
    hook = write_files(folder, {".git/hooks/post-index-change": f"#!/bin/sh\ntouch {tmp_path}/ran\n"})
    hook /= ".git/hooks/post-index-change"
    hook.chmod(0o755)
    write_files(folder, {".gitattributes": "* filter=a.b", "train.py": "print(1)"})
    for name, value in {"core.fsmonitor": hook, "filter.a.b.clean": hook, "filter.a.b.required": "true"}.items():
        git(folder, "config", name, value)
    index = (folder / ".git/index").read_bytes()
    assert upload(tmp_path, folder / "train.py")[0].commit.isalnum()
    assert not (tmp_path / "ran").exists() and (folder / ".git/index").read_bytes() == index


@pytest.mark.parametrize("lack", ["git", "commit", "tracked folder", "valid repository"])
def test_a_folder_without_a_commit_is_sent_as_it_is(tmp_path, monkeypatch, lack):
    folder = write_files(tmp_path / "project", {"new/train.py": ""} if lack == "commit" else {})
    if lack == "commit":
        git(folder, "init")
    elif lack == "valid repository":
        write_files(folder, {".git": "gitdir: nowhere"})
    else:
        repository(folder)
    if lack == "git":
        monkeypatch.setenv("PATH", "")
    script = write_files(folder / ("src" if lack == "git" else "new"), {"train.py": ""}) / "train.py"
    checked, job = upload(tmp_path, script, folder=script.parent)
    assert checked.commit is None and not (job / ".git").exists()


def test_the_users_own_choices_win(tmp_path):
    script = repository(tmp_path / "project") / "train.py"
    for settings in ({"exclude": [".git"]}, {"include": [".git"]}):
        checked = check_command(tmp_path / "home", str(script), **settings)
        assert checked.commit and not checked.selection.generated
    assert check_command(tmp_path / "home", str(script), env={"CYXNODE_COMMIT": "mine"}).commit == "mine"
