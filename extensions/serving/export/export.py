"""Implements `cyxnode.export`, which merges an adapter into its base model. This module imports torch lazily."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from hashlib import file_digest
from importlib.util import find_spec
from os import PathLike
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Literal

from ....common.files import move_durably
from ....common.hints import extra_command
from ....common.installer import shell_line
from ....common.phases import begin_phase
from ....protocol.errors import LocalError
from ..gguf.location import QUANTISATIONS, gguf_file
from .ollama.go_text import is_plain
from .termination import deleted_on_termination

if TYPE_CHECKING:
    from .formats import WrittenWeights

FORMATS = ("merged", "gguf")
DTYPES = ("float32", "bfloat16", "float16")
GGUF_TYPES = tuple(name.lower() for name in QUANTISATIONS)


@dataclass(frozen=True, slots=True)
class ExportedModel:
    """The files that `export` has written."""

    path: Path
    # Ollama's Modelfile. It is None for a merged folder, or for a reason given in `notes`.
    modelfile: Path | None = None
    notes: tuple[str, ...] = ()
    # The type of the written weights, such as "bfloat16" or "q8_0".
    weight_type: str | None = None
    # The share of the adapter's update that the written weights hold. 1 is all of it.
    update_kept: float | None = None
    # The norm of the rounding error in the adapted weights, divided by the norm of the update.
    rounding_noise: float | None = None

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

    `adapter` is a folder, or a fine-tuning's run name or id. `quantize` is the type of a GGUF file's weights (default
    `q8_0`), and `dtype` that of a folder's (default: the base model's). A default type that would keep less than 95 %
    of the adapter's update is replaced by a wider one. `base` replaces the base model that the adapter names. Nothing
    is overwritten, and a failure leaves nothing behind. Raises LocalError."""
    target = Path(output).expanduser()
    check_options(target, format, quantize, dtype)
    from ....client.requester.run_files import path_or_run

    folder = path_or_run(adapter, "adapter", None, field="adapter")
    with _staging(target.parent, "output") as staging:
        begin_phase("loading the adapter")
        from .adapter import Adapter
        from .formats import stop_tokens, write_folder, write_gguf_file
        from .ollama.modelfile import modelfile_for

        loaded_adapter = Adapter(folder.expanduser(), base)
        tokenizer = loaded_adapter.tokenizer()
        if format == "merged":
            written = write_folder(loaded_adapter, tokenizer, staging / "merged", dtype)
            _publish({staging / "merged": target})
            return _exported(target, written)
        written = write_gguf_file(loaded_adapter, tokenizer, staging / target.name, quantize and quantize.upper())
        text, notes = modelfile_for(
            target.name,
            tokenizer,
            stop_tokens(loaded_adapter, tokenizer),
            loaded_adapter.prompting,
            loaded_adapter.base.config.model_type,
        )
        written.notes.extend(notes)
        if text is None:
            _publish({staging / target.name: target})
            return _exported(target, written)
        (staging / "Modelfile").write_text(text, encoding="utf-8")
        _publish({staging / target.name: target, staging / "Modelfile": _modelfile_of(target)})
        return _exported(target, written, _modelfile_of(target))


def check_options(target: Path, format: str, quantize: str | None, dtype: str | None) -> None:
    """Raise LocalError for the mistakes in the options of `export` that can be found without importing PyTorch."""
    _check_choice("format", format, FORMATS)
    for name, value, required_format in (("quantize", quantize, "gguf"), ("dtype", dtype, "merged")):
        if value is not None and format != required_format:
            raise LocalError(f"applies only to the format {required_format}", field=name, fix="leave it out")
    _check_choice("quantize", str(quantize or GGUF_TYPES[0]).lower(), GGUF_TYPES)
    _check_choice("dtype", dtype or DTYPES[0], DTYPES)
    if format == "gguf" and not (target.suffix == ".gguf" and is_plain(target.name)):
        fix = "give a file name that ends in .gguf, without quotes or control characters"
        raise LocalError(f"{target.name!r} cannot name a GGUF file", field="output", fix=fix)
    extra_files = [_modelfile_of(target)] if format == "gguf" else []
    for path in (target, *extra_files):
        if os.path.lexists(path):
            raise _exists_error(path)
    if format == "gguf":
        _require_gguf("format")


def servable_model(
    source: str, cache_folder: Path, on_progress: Callable[[str], None], quantisation: str | None = None
) -> ExportedModel:
    """Provide a GGUF file for a model, like `gguf_file`, but also accept an adapter folder and merge it first."""
    folder = Path(source).expanduser()
    if not os.path.isfile(folder / "adapter_config.json") or os.path.exists(folder / "config.json"):
        return ExportedModel(gguf_file(source, cache_folder, on_progress, quantisation or QUANTISATIONS[0]))
    _require_gguf("from")
    from .adapter import Adapter
    from .formats import write_gguf_file

    adapter = Adapter(folder)
    with _staging(cache_folder, "home", create=True) as staging:
        on_progress(f"merging {source} into {adapter.base.name}")
        written = write_gguf_file(adapter, adapter.tokenizer(), staging / "model.gguf", quantisation)
        with (staging / "model.gguf").open("rb") as file:
            digest = file_digest(file, "sha256").hexdigest()[:12]
        path = cache_folder / f"{folder.resolve().name[:80]}-{written.weight_type}-{digest}.gguf"
        move_durably(staging / "model.gguf", path)
    if adapter.prompting is not None and adapter.prompting.calls_tools:
        written.notes.append(
            "a gateway describes tools in its own words, not as this adapter was trained; "
            "for the trained prompt, run `cyxnode export --format gguf` and use Ollama directly"
        )
    model = _exported(path, written)
    for note in model.notes:
        on_progress(f"note: {note}")
    on_progress(measurement_text(model))
    return model


def measurement_text(model: ExportedModel) -> str:
    """Describe what rounding did to the update of a merged adapter."""
    assert model.update_kept is not None
    text = f"the {model.weight_type} weights keep {100 * model.update_kept:.1f} % of the adapter's update"
    if not model.rounding_noise:
        return text
    return f"{text}; rounding adds noise of {model.rounding_noise:.3g} times the update's size"


def measurement_json(model: ExportedModel) -> dict[str, object]:
    """Return the JSON keys that describe a merged adapter's weights, or none for another model."""
    keys = () if model.update_kept is None else ("weight_type", "update_kept", "rounding_noise", "notes")
    return {key: getattr(model, key) for key in keys}


def _modelfile_of(gguf_path: Path) -> Path:
    return gguf_path.with_suffix(".Modelfile")


def _exported(path: Path, written: WrittenWeights, modelfile: Path | None = None) -> ExportedModel:
    measurement = written.measurement
    return ExportedModel(
        path, modelfile, tuple(written.notes), written.weight_type.lower(), measurement.kept, measurement.noise
    )


@contextmanager
def _staging(parent: Path, field: str, *, create: bool = False) -> Iterator[Path]:
    """Create a temporary folder on the result's file system, so that finished files can be renamed into place."""
    from safetensors import SafetensorError

    try:
        if create:
            parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        with (
            TemporaryDirectory(prefix=".export-", dir=parent, ignore_cleanup_errors=True) as folder,
            deleted_on_termination(Path(folder)),
        ):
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
            move_durably(source, target)
        undo.pop_all()


def _exists_error(path: Path) -> LocalError:
    return LocalError(f"{path} already exists", field="output", fix="remove it, or choose another")


def _require_gguf(field: str) -> None:
    if find_spec("gguf") is None:
        raise LocalError("writing a GGUF file needs the package gguf", field=field, fix=extra_command("llama"))


def _check_choice(field: str, value: object, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise LocalError(f"{value!r} is not allowed", field=field, fix=f"one of {', '.join(choices)}")
