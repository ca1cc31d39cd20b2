"""Files of a repository of Hugging Face, in the cache that all its tools share: nothing comes twice."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from huggingface_hub import snapshot_download
from huggingface_hub.errors import (
    DryRunError,
    GatedRepoError,
    HTTPError,
    LocalEntryNotFoundError,
    RepositoryNotFoundError,
)
from huggingface_hub.utils.tqdm import disable_progress_bars

from ....common.proxies import route_hugging_face
from ....protocol.causes import headline_of
from ....protocol.errors import LocalError, TransientError
from ...limits import MODEL_FILE_MAX_BYTES

MIB = 1024**2
logging.getLogger("huggingface_hub").setLevel(logging.ERROR)  # what matters of its warnings is raised here


def fetched(repository: str, patterns: list[str], say: Callable[[str], None]) -> Path:
    """The folder with those files that match. `say` hears what will be downloaded, and how large it is. Without a
    network what came before will do. Raises LocalError, field 'from', or TransientError."""
    route_hugging_face()
    try:
        missing = _missing(repository, patterns)
        if missing > MODEL_FILE_MAX_BYTES:
            raise LocalError(f"{repository} has {missing} bytes", field="from", fix="use a smaller model")
        if missing > MIB:
            say(f"downloading {repository} from huggingface.co: {missing // MIB} MiB, cached for later use")
        with nullcontext() if sys.stderr.isatty() else disable_progress_bars():
            return Path(snapshot_download(repository, allow_patterns=patterns))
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


def _missing(repository: str, patterns: list[str]) -> int:
    """Bytes that are to be downloaded; 0 without a network."""
    try:
        with disable_progress_bars():
            files = snapshot_download(repository, allow_patterns=patterns, dry_run=True)
    except DryRunError:
        return 0
    return sum(one.file_size or 0 for one in files if one.will_download)
