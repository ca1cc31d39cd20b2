"""Downloads files from Hugging Face into its shared cache, so that nothing is downloaded twice."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from huggingface_hub import HfApi, snapshot_download
from huggingface_hub.errors import (
    DryRunError,
)
from huggingface_hub.utils.tqdm import disable_progress_bars

from ....common.hub_errors import hub_errors_explained
from ....executor.limits import MODEL_FILE_MAX_BYTES
from ....protocol.errors import LocalError

MIB = 1024**2
logging.getLogger("huggingface_hub").setLevel(logging.ERROR)  # the warnings that matter are raised as errors here


def fetch_repository(repository: str, patterns: list[str], on_progress: Callable[[str], None]) -> Path:
    """Download a repository's files that match `patterns`, and return their folder.

    `on_progress` receives a message with the download's size. Without a network, cached files are used. Raises
    LocalError, or TransientError if the files are neither cached nor reachable.
    """
    with hub_errors_explained(repository, "from"):
        download_bytes = _download_size(repository, patterns)
        if download_bytes > MODEL_FILE_MAX_BYTES:
            raise LocalError(f"{repository} has {download_bytes} bytes", field="from", fix="use a smaller model")
        if download_bytes > MIB:
            on_progress(
                f"downloading {repository} from huggingface.co: {download_bytes // MIB} MiB, cached for later use"
            )
        with nullcontext() if sys.stderr.isatty() else disable_progress_bars():
            return Path(snapshot_download(repository, allow_patterns=patterns))


def list_files(repository: str) -> list[str]:
    """Return the paths of a repository's files. Raises LocalError or TransientError."""
    with hub_errors_explained(repository, "from"):
        return list(HfApi().list_repo_files(repository))


def _download_size(repository: str, patterns: list[str]) -> int:
    """Return the number of bytes that still have to be downloaded, or 0 without a network."""
    try:
        with disable_progress_bars():
            files = snapshot_download(repository, allow_patterns=patterns, dry_run=True)
    except DryRunError:
        return 0
    return sum(file.file_size or 0 for file in files if file.will_download)
