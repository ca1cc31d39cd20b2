"""Implements `cyxnode.export`, which merges an adapter into its base model. This module imports torch lazily."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from hashlib import file_digest
from os import PathLike
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, Literal

from ...common.hints import extra_command
from ...executor.models.hub.location import QUANTISATIONS, gguf_file
from ...install import shell_line
from ...protocol.errors import LocalError
from .modelfile import is_plain, modelfile

if TYPE_CHECKING:
    from .adapter import Adapter

FORMATS = ("merged", "gguf")
DTYPES = ("float32", "bfloat16", "float16")
GGUF_TYPES = tuple(name.lower() for name in QUANTISATIONS)
_PROCESSOR_FILES = ("preprocessor_config.json", "processor_config.json", "video_preprocessor_config.json")


@dataclass(frozen=True, slots=True)
class ExportedModel:
    """The files that `export` has written."""

    path: Path
    # Ollama's Modelfile. It is None for a merged folder, or for a reason given in `notes`.
    modelfile: Path | None = None
    notes: tuple[str, ...] = ()

    @property
    def ollama_command(self) -> str | None:
        """The command that adds the model to Ollama, if there is a Modelfile."""
        if self.modelfile is None:
            return None
        name = "".join(char if char.isascii() and char.isalnum() else "-" for char in self.path.stem).strip("-").lower()
        return shell_line("ollama", "create", name[:80] or "model", "-f", str(self.modelfile))


def export(
    adapter: str | PathLike[str],
    output: str | PathLike[str],
    *,
    format: Literal["merged", "gguf"] = "merged",
    quantize: str | None = None,
    dtype: str | None = None,
    base: str | None = None,
) -> ExportedModel:
    """Merge a LoRA adapter into its base model, and write a transformers folder, or a GGUF file and a Modelfile.

    `quantize` is the type of a GGUF file's weights (default `q8_0`), and `dtype` that of a folder's (default: the base
    model's). `base` replaces the base model that the adapter names. Nothing is overwritten, and a failure leaves
    nothing behind. Raises LocalError."""
    _check_choice("format", format, FORMATS)
    for name, value, required_format in (("quantize", quantize, "gguf"), ("dtype", dtype, "merged")):
        if value is not None and format != required_format:
            raise LocalError(f"applies only to the format {required_format}", field=name, fix="leave it out")
    quantize = str(quantize or GGUF_TYPES[0]).lower()
    _check_choice("quantize", quantize, GGUF_TYPES)
    _check_choice("dtype", dtype or DTYPES[0], DTYPES)
    target = Path(output).expanduser()
    if format == "gguf" and not (target.suffix == ".gguf" and is_plain(target.name)):
        fix = "give a file name that ends in .gguf, without quotes or control characters"
        raise LocalError(f"{target.name!r} cannot name a GGUF file", field="output", fix=fix)
    extra_files = [target.with_suffix(".Modelfile")] if format == "gguf" else []
    for path in (target, *extra_files):
        if os.path.lexists(path):
            raise _exists_error(path)
    with _staging(target.parent, "output") as staging:
        from .adapter import Adapter

        loaded_adapter = Adapter(Path(adapter).expanduser(), base)
        if format == "merged":
            _write_folder(loaded_adapter, loaded_adapter.tokenizer(), staging / "merged", dtype)
            for name in _PROCESSOR_FILES:
                if (source_file := loaded_adapter.base.file(name)) is not None:
                    shutil.copyfile(source_file, staging / "merged" / name)
            _publish({staging / "merged": target})
            return ExportedModel(target, notes=_notes(loaded_adapter))
        text, notes = _write_gguf(loaded_adapter, staging / target.name, quantize.upper())
        if text is None:
            _publish({staging / target.name: target})
            return ExportedModel(target, notes=notes)
        (staging / "Modelfile").write_text(text, encoding="utf-8")
        _publish({staging / target.name: target, staging / "Modelfile": extra_files[0]})
        return ExportedModel(target, extra_files[0], notes)


def servable_gguf(
    source: str, cache_folder: Path, on_progress: Callable[[str], None], quantisation: str = QUANTISATIONS[0]
) -> Path:
    """Return a GGUF file for a model, like `gguf_file`, but also accept an adapter folder and merge it first."""
    folder = Path(source).expanduser()
    if not os.path.isfile(folder / "adapter_config.json") or os.path.exists(folder / "config.json"):
        return gguf_file(source, cache_folder, on_progress, quantisation)
    from .adapter import Adapter

    adapter = Adapter(folder)
    with _staging(cache_folder, "home", create=True) as staging:
        on_progress(f"merging {source} into {adapter.base.name}")
        for note in _write_gguf(adapter, staging / "model.gguf", quantisation, for_ollama=False)[1]:
            on_progress(f"note: {note}")
        with (staging / "model.gguf").open("rb") as file:
            digest = file_digest(file, "sha256").hexdigest()[:12]
        return (staging / "model.gguf").replace(
            cache_folder / f"{folder.resolve().name[:80]}-{quantisation}-{digest}.gguf"
        )


def _write_folder(adapter: Adapter, tokenizer: Any, folder: Path, dtype: str | None) -> None:
    from .merging import save_merged
    from .templates import end_tokens

    tokenizer.save_pretrained(folder)
    save_merged(adapter, folder, dtype, tokenizer.convert_tokens_to_ids(end_tokens(tokenizer)))


def _write_gguf(
    adapter: Adapter, path: Path, quantisation: str, *, for_ollama: bool = True
) -> tuple[str | None, tuple[str, ...]]:
    """Write a GGUF file, and return the text of its Modelfile (if any) and notes for the user.

    The merged model is first saved in a folder next to `path`.
    """
    try:
        from ...executor.models.hub.writing import check_convertible, write_gguf
    except ImportError as error:
        raise LocalError(f"gguf needs {error.name}", field="format", fix=extra_command("llama")) from None
    from .templates import NoChatFormat, Template, end_tokens

    folder = path.with_name("merged")
    tokenizer = adapter.tokenizer()
    config = adapter.base.config
    config.get_text_config().vocab_size = adapter.vocabulary_size or config.get_text_config().vocab_size
    config.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    template = Template(tokenizer)
    notes = list(_notes(adapter))
    chat = None
    built_in = "nodes will apply llama.cpp's nearest built-in chat template, which may differ from the model's"
    try:
        chat = template.chat_format()
    except NoChatFormat as reason:
        if for_ollama:
            notes.append(f"no Modelfile is written, because {reason}; Ollama needs a TEMPLATE from you")
        if tokenizer.chat_template:
            notes.append(f"{built_in}, because {reason}")
    if for_ollama and config.model_type.startswith("gemma4"):
        notes.append("Ollama ignores the TEMPLATE of a Gemma 4 model and applies its own, which turns thinking on")
    is_served = chat is not None and template.is_servable(chat)
    if chat is not None and not is_served:
        notes.append(f"{built_in}, because the model's template adds more tokens than a buyer pays for")
    tokens = template.chat_tokens(chat if is_served else None)
    with _suggest_merged_on_error(adapter):
        check_convertible(folder, tokens)
    _write_folder(adapter, tokenizer, folder, "float32" if quantisation in ("F32", "F16") else None)
    with _suggest_merged_on_error(adapter):
        write_gguf(folder, path, quantisation, tokens)
    return None if chat is None else modelfile(path.name, chat, end_tokens(tokenizer)), tuple(notes)


def _notes(adapter: Adapter) -> tuple[str, ...]:
    if adapter.quantization is None:
        return ()
    return ("the adapter was trained on an NF4 base model, so it is merged into those rounded weights",)


@contextmanager
def _suggest_merged_on_error(adapter: Adapter) -> Iterator[None]:
    try:
        yield
    except LocalError as error:
        problem = f"{adapter.base.name} cannot be converted to GGUF: {error.message}"
        fix = "use `cyxnode export --format merged`, which transformers and vLLM load"
        raise LocalError(problem, field="format", fix=fix) from None


@contextmanager
def _staging(parent: Path, field: str, *, create: bool = False) -> Iterator[Path]:
    """Create a temporary folder on the result's file system, so that finished files can be renamed into place."""
    from safetensors import SafetensorError

    try:
        if create:
            parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with TemporaryDirectory(prefix=".export-", dir=parent, ignore_cleanup_errors=True) as folder:
            yield Path(folder)
    except (OSError, SafetensorError) as error:
        problem = f"{parent}: {getattr(error, 'strerror', None) or error}"
        raise LocalError(problem, field=field, fix="choose an existing folder with enough free space") from None


def _publish(moves: dict[Path, Path]) -> None:
    """Move all results into place, or none.

    Each target is first created exclusively, since a file may have appeared there during the export.
    """
    with ExitStack() as undo:
        for source, target in moves.items():
            try:
                if source.is_dir():
                    target.mkdir()
                else:
                    target.touch(exist_ok=False)
            except FileExistsError:
                raise _exists_error(target) from None
            undo.callback(target.rmdir if source.is_dir() else target.unlink)
        for source, target in moves.items():
            source.replace(target)
        undo.pop_all()


def _exists_error(path: Path) -> LocalError:
    return LocalError(f"{path} already exists", field="output", fix="remove it, or choose another")


def _check_choice(field: str, value: object, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise LocalError(f"{value!r} is not allowed", field=field, fix=f"one of {', '.join(choices)}")
