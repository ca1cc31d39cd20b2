"""Folders and git repositories from which script jobs are submitted."""

import shutil
import subprocess

import pytest

from cyxnode import ScriptJob
from cyxnode.extensions.scripts.buyer.job import check_script
from cyxnode.protocol.scripts import read_manifest
from cyxnode.scheduler.buyer.terms import JobTerms

needs_git = pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")


def write_files(folder, files):
    for name, content in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(content if isinstance(content, bytes) else content.encode())
    return folder


def check_command(home, line, **settings):
    """Check a command line as it is typed in the current folder."""
    script, *arguments = line.split()
    return check_script(ScriptJob(script, arguments, **settings), JobTerms(), home)


def unpacked(request):
    files = read_manifest(request.blobs[request.order.manifest]).files
    return {entry.path: bytes(request.blobs[entry.cid][entry.offset :][: entry.size]) for entry in files}


def git(folder, *words):
    settings = ["user.name=Ben", "user.email=ben@example.org", "commit.gpgSign=false", "tag.gpgSign=false"]
    command = ["git", *(word for setting in settings for word in ("-c", setting)), *words]
    ended = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout
