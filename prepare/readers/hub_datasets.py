"""Opens datasets on Hugging Face, and folders written by `save_to_disk`, with the `datasets` library."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from importlib import import_module
from itertools import chain
from typing import Any

from ...common.hints import pinned_command
from ...executor.limits import DATASET_MAX_BYTES
from ...protocol.causes import cause_of, shortened
from ...protocol.errors import LocalError

HUB_PREFIX = "hf://datasets/"
HUB_SOURCE = re.compile(r"(?P<repository>\w[\w.-]*/\w[\w.-]*)(@(?P<revision>[\w./-]+))?(\?(?P<query>.*))?", re.ASCII)
_SYNTAX_FIX = f"write {HUB_PREFIX}OWNER/NAME, optionally followed by @REVISION and ?config=NAME&split=NAME"
_TIMEOUT_S = 30


@dataclass(frozen=True, slots=True)
class HubDataset:
    """A dataset on Hugging Face, as the text `source` names it."""

    source: str
    repository: str
    revision: str | None
    config: str | None = None
    split: str | None = None

    @classmethod
    def parse(cls, source: str) -> HubDataset:
        """Split a name into its parts. Raises LocalError."""
        match = HUB_SOURCE.fullmatch(source.removeprefix(HUB_PREFIX))
        if match is None:
            raise LocalError("is not the name of a dataset", field=source, fix=_SYNTAX_FIX)
        options = dict[str, str]()
        # The options are not URL-decoded, because a split may be `train[:10%]+test`.
        for option in match["query"].split("&") if match["query"] else ():
            key, _, value = option.partition("=")
            if key not in ("config", "split") or key in options or not value:
                raise LocalError(f"has the invalid option {option!r}", field=source, fix=_SYNTAX_FIX)
            options[key] = value
        return cls(source, match["repository"], match["revision"], **options)

    def info(self) -> Any:
        """Ask the hub for the dataset's commit and files. Raises LocalError."""
        hub = self._import("huggingface_hub")
        try:
            return hub.HfApi().dataset_info(
                self.repository, revision=self.revision, files_metadata=True, timeout=_TIMEOUT_S
            )
        except hub.errors.RevisionNotFoundError:
            fix = "give a branch, a tag or a commit"
            raise LocalError(f"has no revision {self.revision!r}", field=self.source, fix=fix) from None
        except hub.errors.RepositoryNotFoundError:
            fix = "check the name; for a private or gated dataset, run `hf auth login`"
            raise self._unavailable("is not a dataset that you can read on Hugging Face", fix) from None
        except Exception as error:  # The hub's client passes on the errors of its HTTP library.
            problem = f"cannot be looked up on Hugging Face: {cause_of(error)}"
            raise self._unavailable(problem, "check the name and your connection") from None

    def load(self) -> Any:
        """Return the `Dataset` or `DatasetDict`, from the library's cache if it is there. Raises LocalError."""
        datasets = self._import("datasets")
        info = self.info()
        try:
            builder = datasets.load_dataset_builder(self.repository, self.config, revision=info.sha)
            self._check_files(list(chain(*builder.config.data_files.values())), info)
            builder.download_and_prepare()
            return builder.as_dataset(self.split)
        except LocalError:
            raise
        except Exception as error:  # Each of the library's file formats has its own errors.
            reason = " ".join(str(error.__cause__ or error).partition("Example of usage")[0].split())
            fix = f"check the dataset's page, and choose a part as in '{self.repository}?config=NAME&split=NAME'"
            raise LocalError(f"cannot be loaded: {shortened(reason, 400)}", field=self.source, fix=fix) from None

    def _check_files(self, urls: list[str], info: Any) -> None:
        """Refuse a dataset that is too large, or whose card points elsewhere, such as at the user's own files."""
        sizes = {f"{HUB_PREFIX}{self.repository}@{info.sha}/{file.rfilename}": file.size or 0 for file in info.siblings}
        fix = "load the part that you need with the datasets library, and give that"
        if foreign_url := next((url for url in urls if url not in sizes), None):
            raise LocalError(f"would read {foreign_url}, which is not in its repository", field=self.source, fix=fix)
        if sum(sizes[url] for url in urls) > DATASET_MAX_BYTES:
            raise LocalError(f"has over {DATASET_MAX_BYTES >> 30} GiB of files", field=self.source, fix=fix)

    def _import(self, package: str) -> Any:
        try:
            return import_module(package)
        except ImportError:
            problem = "needs the datasets library to be read from Hugging Face"
            raise self._unavailable(problem, pinned_command("datasets")) from None

    def _unavailable(self, problem: str, fix: str) -> LocalError:
        prefix = "" if self.source.startswith(HUB_PREFIX) else "does not exist as a path, and "
        return LocalError(prefix + problem, field=self.source, fix=fix)


def load_saved_dataset(folder: str) -> Any:
    """Return the `Dataset` or `DatasetDict` that `save_to_disk` has written. Raises LocalError."""
    try:
        datasets = import_module("datasets")
    except ImportError:
        raise LocalError("needs the datasets library", field=folder, fix=pinned_command("datasets")) from None
    root = os.path.abspath(folder)
    try:
        dataset = datasets.load_from_disk(root)
    except Exception as error:  # A damaged folder raises errors of JSON, Arrow and the file system.
        raise LocalError(f"cannot be read: {cause_of(error)}", field=folder, fix="save it again") from None
    for split in dataset.values() if isinstance(dataset, dict) else [dataset]:
        if any(not os.path.abspath(file["filename"]).startswith(root + os.sep) for file in split.cache_files):
            raise LocalError("refers to a file outside the folder", field=folder, fix="save it again")
    return dataset
