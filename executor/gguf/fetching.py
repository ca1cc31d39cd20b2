"""Downloads files from Hugging Face into its shared cache, so that nothing is downloaded twice."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path

from huggingface_hub import HfApi, snapshot_download
from huggingface_hub.errors import (
    DryRunError,
    GatedRepoError,
    HTTPError,
    LocalEntryNotFoundError,
    RepositoryNotFoundError,
)
from huggingface_hub.utils.tqdm import disable_progress_bars

from ...common.proxies import route_hugging_face
from ...protocol.causes import headline_of
from ...protocol.errors import LocalError, TransientError
from ..limits import MODEL_FILE_MAX_BYTES

MIB = 1024**2
logging.getLogger("huggingface_hub").setLevel(logging.ERROR)  # the warnings that matter are raised as errors here


def fetch_repository(repository: str, patterns: list[str], on_progress: Callable[[str], None]) -> Path:
    """Download a repository's files that match `patterns`, and return their folder.

    `on_progress` receives a message with the download's size. Without a network, cached files are used. Raises
    LocalError, or TransientError if the files are neither cached nor reachable.
    """
    route_hugging_face()
    with _translate_hub_errors(repository):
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
    route_hugging_face()
    with _translate_hub_errors(repository):
        return list(HfApi().list_repo_files(repository))


@contextmanager
def _translate_hub_errors(repository: str) -> Iterator[None]:
    try:
        yield
    except GatedRepoError:
        fix = f"accept its terms on https://huggingface.co/{repository}, then: hf auth login"
        raise LocalError(f"{repository} is a gated repository", field="from", fix=fix) from None
    except RepositoryNotFoundError:
        fix = "correct its name; if it is private: hf auth login"
        raise LocalError(f"huggingface.co has no {repository}", field="from", fix=fix) from None
    except (LocalEntryNotFoundError, HTTPError) as error:
        reason = headline_of(error).removeprefix("Got: ")
        raise TransientError(
            f"{repository} is not cached, and cannot be downloaded from huggingface.co: {reason}"
        ) from None
    except OSError as error:
        fix = "free disk space, or set HF_HOME to a folder with more space"
        raise LocalError(f"{repository}: {error.strerror or error}", field="from", fix=fix) from None


def _download_size(repository: str, patterns: list[str]) -> int:
    """Return the number of bytes that still have to be downloaded, or 0 without a network."""
    try:
        with disable_progress_bars():
            files = snapshot_download(repository, allow_patterns=patterns, dry_run=True)
    except DryRunError:
        return 0
    return sum(file.file_size or 0 for file in files if file.will_download)
