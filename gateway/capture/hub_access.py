"""Limits an added API key to the models that anybody can read, without the owner's Hugging Face token or cache."""

from __future__ import annotations

import os
import re
from pathlib import Path

import huggingface_hub as hf
import msgspec
from huggingface_hub import errors

from ...extensions.serving.router.gated import check_public
from ...prepare.finetuning.settings import CONFIG
from ...prepare.spec import FinetuneSpec
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ...protocol.hub import REPOSITORY_PATTERN

BASES_MAX = 4  # in a chain of adapters, each of which names the next as its base


class _AdapterConfig(msgspec.Struct):
    base_model_name_or_path: str | None = None


def check_hub_access(spec: FinetuneSpec) -> None:
    """Raise LocalError unless a fine-tuning loads only public models.

    Transformers also loads the base that a repository's adapter names, so that has to be public too.
    """
    repository = str(spec.model)
    revision = spec.revision or None
    try:
        if Path(repository).is_absolute():  # one of the key's own adapters
            repository = _base_of(Path(repository, CONFIG))
        for _ in range(BASES_MAX):
            if not re.match(REPOSITORY_PATTERN, repository) or os.path.lexists(repository):
                raise LocalError("has a local path as its base", field="model", fix="give a public model")
            if not check_public(repository, CONFIG, revision):
                return
            base = _base_of(Path(hf.hf_hub_download(repository, CONFIG, revision=revision, token=False)))
            if base in ("", repository):
                return
            repository = base
            revision = None
    except (errors.HTTPError, OSError, msgspec.MsgspecError) as error:
        raise LocalError(f"its {CONFIG} cannot be read: {cause_of(error)}", field="model", fix="try again") from None
    raise LocalError("is an adapter of further adapters", field="model", fix="give its base model")


def _base_of(config: Path) -> str:
    return msgspec.json.decode(config.read_bytes(), type=_AdapterConfig).base_model_name_or_path or ""
