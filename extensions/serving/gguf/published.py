"""Reads Ollama's names for published GGUF files, hf.co/OWNER/REPO:TAG, and finds the files that a tag means."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import PurePosixPath

from ....executor.limits import GGUF_SHARDS_MAX
from ....protocol.errors import LocalError
from ....protocol.hub import GGUF_PATH_PATTERN, GGUF_TAG_PATTERN, REPOSITORY_PATTERN
from .shards import shard_names

DEFAULT_TAG = "latest"
_PREFERRED_TAGS = ("Q4_K_M", "Q4_K_S", "Q5_K_M", "Q4_0", "Q6_K", "Q8_0")
_NAME = re.compile(r"(?:hf|huggingface)\.co/([^:]*)(?::(.*))?", re.IGNORECASE | re.DOTALL)
_ENDING = re.compile(r"(-\d{5}-of-\d{5})?\.gguf$", re.IGNORECASE)
_QUANTISATION = re.compile(r"(?<![A-Z0-9])(?:UD-)?(?:[IT]?Q\d|B?FP?(?:16|32)|MXFP4)(?:_[A-Z0-9]{1,3})*(?![A-Z0-9])")
_PROJECTOR_TYPES = ("Q8_0", "F16", "BF16")  # in order of preference
_DRAFTS = "(mtp|eagle3|dflash|dspark)"  # for speculative decoding (ggml-org/llama.cpp, common/download.cpp)
_NOT_A_MODEL = re.compile(rf"mmproj|(^|/){_DRAFTS}-[^/]*$|(^|/)imatrix[^/-]*$|\.imatrix\.gguf$", re.IGNORECASE)
# Some whole models have such names too, mostly with MTP in upper case. So these files can be chosen by their names.
_LIKELY_DRAFT = re.compile(rf"{_DRAFTS}-|(^|/)(?i:{_DRAFTS})/")


def parse_published(text: str, field: str = "model") -> tuple[str, str] | None:
    """Return the repository and the tag, or None for another kind of name. Raises LocalError for a malformed one."""
    if (match := _NAME.fullmatch(text)) is None:
        return None
    repository = match[1]
    tag = match[2] or DEFAULT_TAG
    if "/" not in repository or not re.match(REPOSITORY_PATTERN, repository) or not re.match(GGUF_TAG_PATTERN, tag):
        fix = "write hf.co/OWNER/REPO:TAG, where the tag is a quantisation such as Q4_K_M, or a file name"
        raise LocalError(f"{text[:96]!a} is not the name of a published GGUF", field=field, fix=fix)
    return repository, tag


def quantisation_in(path: str) -> str:
    """Return the quantisation that a file's name or folder states, or an empty string."""
    matches = _QUANTISATION.findall(path.upper())
    return matches[-1] if matches else ""


def select_files(repository: str, paths: Iterable[str], tag: str) -> tuple[str, ...]:
    """Return the file that a tag means among a repository's paths, or all its shards in order. Raises LocalError."""
    files = {path for path in paths if re.match(GGUF_PATH_PATTERN, path) and not _NOT_A_MODEL.search(path)}
    if not files:
        fix = f"choose a repository with GGUF files, or write {repository} to convert its safetensors"
        raise LocalError(f"{repository} has no GGUF model", field="from", fix=fix)
    models = {_stem(path): path for path in sorted(files)}
    tagged_models = {stem: path for stem, path in models.items() if not _LIKELY_DRAFT.search(path)} or models
    tags = {stem: quantisation_in(path) or path for stem, path in tagged_models.items()}
    if tag.lower() == DEFAULT_TAG:
        fallback = min(tags.values(), key=lambda name: ("Q" not in name, "4" not in name, name))
        tag = next((name for name in _PREFERRED_TAGS if {name, f"UD-{name}"} & set(tags.values())), fallback)
    tag_stem = _stem(tag)
    matches = (
        [stem for stem in models if stem == tag_stem]
        or [stem for stem in models if tag_stem in (tags.get(stem), stem.rpartition("/")[2])]
        or [stem for stem in tags if tags[stem] == f"UD-{tag_stem}"]
    )
    if not matches:
        fix = f"choose one of {', '.join(sorted(set(tags.values())))}"
        raise LocalError(f"{repository} has no tag {tag}", field="from", fix=fix)
    if len(matches) > 1:
        fix = f"give a file name as the tag: {', '.join(models[stem] for stem in matches)}"
        raise LocalError(f"{repository} has {len(matches)} models with the tag {tag}", field="from", fix=fix)
    shards = shard_names(models[matches[0]])
    if len(shards) > GGUF_SHARDS_MAX:
        raise LocalError(f"{shards[0]} has more than {GGUF_SHARDS_MAX} shards", field="from", fix="choose another tag")
    if missing_shards := set(shards) - files:
        raise LocalError(f"{repository} lacks {min(missing_shards)}", field="from", fix="choose another tag")
    return shards


def select_projector(paths: Iterable[str], model_path: str) -> str | None:
    """Return the vision projector in a model's folder, or else in the nearest one above it, if there is one."""
    candidates = [
        path
        for path in paths
        if re.match(GGUF_PATH_PATTERN, path)
        and "mmproj" in path.lower()
        and PurePosixPath(path).parent in PurePosixPath(model_path).parents
    ]

    def rank(path: str) -> tuple[int, list[bool], str]:
        return -path.count("/"), [quantisation_in(path) != name for name in _PROJECTOR_TYPES], path

    return min(candidates, key=rank, default=None)


def _stem(path: str) -> str:
    return _ENDING.sub("", path).upper()
