"""Builds the small `.git` of an upload, with which a job sees its commit, branch, nearest tags and changed files.

It holds HEAD's commit and trees, and no content of any file: even the committed version of an uploaded file may have a
token that its author has since removed. Replacement refs (git-replace(1)) stand in for what git would miss:

- The committed version of a changed file is a line of text, so that `git diff` does not fail.
- The commits between HEAD and a tag are empty ones, so that `git describe` and setuptools-scm count as they do here.
- If a subfolder is uploaded, its tree is the commit's tree, so that nothing outside it is named or looks deleted.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

from .git_formats import IndexEntry, ObjectStore, index_file
from .repository import GitFailed, Repository, repository_root

TAG_DISTANCE_MAX = 20_000  # commits; a tag that is further away is left out
_ABSENT_FILE = b"The committed version of this file was not uploaded.\n"
_ABSENT_COMMIT = b"This commit was not uploaded.\n"
_FILE_MODE = 0o100644
# Each may find another tag. The last is how setuptools-scm asks.
_DESCRIBE_OPTIONS = ((), ("--tags",), ("--tags", "--match", "*[0-9]*"))


@dataclass(frozen=True, slots=True)
class GitSnapshot:
    """`commit` is HEAD's hash, with "-dirty" if a tracked file differs. `files` are by their paths in the upload."""

    commit: str
    files: dict[str, bytes]


@dataclass(frozen=True, slots=True)
class _Tag:
    distance: int
    is_annotated: bool


def git_snapshot(folder: Path, uploaded_paths: Collection[str]) -> GitSnapshot | None:
    """Return the snapshot of a folder, or None if git is missing or the folder is part of no commit."""
    if repository_root(folder) is None:
        return None
    try:
        return _snapshot(Repository(folder), uploaded_paths)
    except GitFailed:
        return None


def _snapshot(repository: Repository, uploaded_paths: Collection[str]) -> GitSnapshot:
    names = ("HEAD", "HEAD^{tree}", "HEAD:./", "--symbolic-full-name", "HEAD", "--show-prefix")
    lines = os.fsdecode(repository.output("rev-parse", *names)).split("\n", 4)
    head, root_tree, tree, branch, prefix = lines
    store = ObjectStore("sha1" if len(head) == 40 else "sha256")
    listing = list(_list_tree(repository, tree))
    _copy_objects(repository, store, [head, tree, *(entry.object_id for kind, entry in listing if kind == b"tree")])

    all_changes = repository.changed_paths()
    start = os.fsencode(prefix.removesuffix("\n"))
    changes = {path.removeprefix(start) for path in all_changes if path.startswith(start)}
    committed = {entry.path: entry for kind, entry in listing if kind != b"tree"}
    entries, absent_ids = _index_entries(store, committed, changes, uploaded_paths)

    refs = {f"refs/replace/{object_id}": store.add("blob", _ABSENT_FILE) for object_id in absent_ids}
    refs |= _tag_refs(store, head, _nearest_tags(repository))
    if tree != root_tree:
        refs[f"refs/replace/{root_tree}"] = tree
    if branch != "HEAD":
        refs[branch] = head
    files = store.pack_files() | {
        "HEAD": os.fsencode(f"{head}\n" if branch == "HEAD" else f"ref: {branch}\n"),
        "config": _config(store.algorithm, len(repository.output("rev-parse", "--short", "HEAD").strip())),
        "index": index_file(entries, store.algorithm),
        "info/exclude": b".keep\n",
        "packed-refs": os.fsencode("".join(f"{refs[name]} {name}\n" for name in sorted(refs))),
        "refs/.keep": b"",
    }
    if f"refs/replace/{head}" not in refs:
        files["shallow"] = f"{head}\n".encode()
    return GitSnapshot(head + "-dirty" * bool(all_changes), {f".git/{name}": data for name, data in files.items()})


def _list_tree(repository: Repository, tree: str) -> Iterator[tuple[bytes, IndexEntry]]:
    for line in repository.output("ls-tree", "-r", "-t", "-z", "--full-tree", tree).split(b"\0")[:-1]:
        fields, _, path = line.partition(b"\t")
        mode, kind, object_id = fields.split()
        yield kind, IndexEntry(path, int(mode, 8), object_id.decode(), is_unchanged=True)


def _copy_objects(repository: Repository, store: ObjectStore, object_ids: list[str]) -> None:
    stream = io.BytesIO(repository.output("cat-file", "--batch", stdin="\n".join(set(object_ids)).encode()))
    while header := stream.readline().decode().split():
        if len(header) != 3:
            raise GitFailed(f"the object {header[0]} is missing")
        store.add(header[1], stream.read(int(header[2]) + 1)[:-1])


def _index_entries(
    store: ObjectStore, committed: dict[bytes, IndexEntry], changes: set[bytes], uploaded_paths: Collection[str]
) -> tuple[list[IndexEntry], set[str]]:
    """Return the index, and the ids of the committed files that `git diff` will ask for."""
    empty_id = store.add("blob", b"")
    entries = dict(committed)
    absent_ids = set()
    for path in changes:
        if (entry := committed.get(path)) is not None:
            if entry.mode != 0o160000:  # A submodule arrives as a plain folder.
                entries[path] = IndexEntry(path, entry.mode, entry.object_id)
                absent_ids.add(entry.object_id)
        elif os.fsdecode(path) in uploaded_paths:
            entries[path] = IndexEntry(path, _FILE_MODE, empty_id, is_new=True)
    return list(entries.values()), absent_ids - {empty_id}


def _nearest_tags(repository: Repository) -> dict[str, _Tag]:
    tags = dict[str, _Tag]()
    for options in _DESCRIBE_OPTIONS:
        match = re.fullmatch(r"(.+)-([0-9]+)-g[0-9a-f]+", repository.line("describe", "--long", *options))
        if match and int(match[2]) <= TAG_DISTANCE_MAX:
            tags.setdefault(match[1], _Tag(int(match[2]), is_annotated=not options))
    return tags


def _tag_refs(store: ObjectStore, head: str, tags: dict[str, _Tag]) -> dict[str, str]:
    """Return the refs that put each tag at its distance from HEAD, on a line of empty commits."""
    header, separator, message = store.objects[head][1].partition(b"\n\n")
    tree_line, *lines = (line for line in header.split(b"\n") if not line.startswith(b"parent "))
    signature = b"cyxnode <> 0 +0000"
    commits = {0: head}
    parent_lines = list[bytes]()
    for distance in range(max((tag.distance for tag in tags.values()), default=0), 0, -1):
        fields = [tree_line, *parent_lines, b"author " + signature, b"committer " + signature, b"", _ABSENT_COMMIT]
        commits[distance] = store.add("commit", b"\n".join(fields))
        parent_lines = [f"parent {commits[distance]}".encode()]
    refs = {}
    if parent_lines:
        content = b"\n".join([tree_line, *parent_lines, *lines]) + separator + message
        refs[f"refs/replace/{head}"] = store.add("commit", content)
    for name, tag in tags.items():
        target = commits[tag.distance]
        if tag.is_annotated:
            fields_text = os.fsencode(f"object {target}\ntype commit\ntag {name}\ntagger ")
            target = store.add("tag", fields_text + signature + b"\n\n")
        refs[f"refs/tags/{name}"] = target
    return refs


def _config(algorithm: str, short_id_chars: int) -> bytes:
    text = (
        f"[core]\n\trepositoryformatversion = {int(algorithm != 'sha1')}\n\tbare = false\n\tabbrev = {short_id_chars}\n"
    )
    return (text if algorithm == "sha1" else f"{text}[extensions]\n\tobjectformat = {algorithm}\n").encode()
