"""Writes a merged model in each export format, and reports how much of the adapter's update the files hold."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from ....common.phases import begin_phase
from ....protocol.errors import LocalError
from .adapter import Adapter
from .merged_folder import add_stop_tokens, update_config, write_weights
from .merged_tokenizer import update_tokenizer
from .merging import merge
from .rounding import UpdateMeasurement
from .templates import Template, end_tokens

UPDATE_KEPT_MIN = 0.95
_DEFAULT_GGUF_TYPES = ("Q8_0", "F16", "F32")


@dataclass(frozen=True, slots=True)
class WrittenWeights:
    """The type in which a model was written, the measurement of its files, and notes for the user."""

    weight_type: str
    measurement: UpdateMeasurement
    notes: list[str]


def stop_tokens(adapter: Adapter, tokenizer: Any) -> list[str]:
    """Return all tokens that end an answer of the adapted model."""
    trained_stops = adapter.prompting.stop_tokens if adapter.prompting else ()
    configured_ids = [token_id for token_id in adapter.stop_token_ids if 0 <= token_id < len(tokenizer)]
    stops = [*end_tokens(tokenizer), *trained_stops, *tokenizer.convert_ids_to_tokens(configured_ids)]
    vocabulary = tokenizer.get_vocab()
    return [token for token in dict.fromkeys(stops) if token in vocabulary]


def write_folder(adapter: Adapter, tokenizer: Any, folder: Path, dtype: str | None) -> WrittenWeights:
    """Write a new transformers folder. Scratch files are left beside it."""
    model = merge(adapter, folder.with_name("scratch"))
    config = adapter.base.config
    folder.mkdir()
    model.base.copy_all_but_weights(folder)
    update_tokenizer(folder, tokenizer, config)
    add_stop_tokens(folder, config.get_text_config(), tokenizer.convert_tokens_to_ids(stop_tokens(adapter, tokenizer)))
    base_dtype = str(model.base.dtype).removeprefix("torch.")
    weight_types = [dtype] if dtype else [base_dtype, "float32"]
    written = _write_first_sufficient(adapter, partial(write_weights, model, folder), weight_types)
    is_converted = dtype is not None or written.weight_type != base_dtype
    update_config(model, folder, written.weight_type if is_converted else None)
    loaded_dtype = str(config.dtype or base_dtype).removeprefix("torch.")
    if not is_converted and loaded_dtype not in (base_dtype, "float32"):
        written.notes.append(
            f"the base model's config.json makes programs load these {base_dtype} weights as {loaded_dtype}, "
            f"which can round the update away; export with --dtype {loaded_dtype} or --dtype {base_dtype}"
        )
    return written


def write_gguf_file(adapter: Adapter, tokenizer: Any, path: Path, quantisation: str | None) -> WrittenWeights:
    """Write a GGUF file. Scratch files are left beside it."""
    from ..gguf.weights import NOT_TEXT
    from ..gguf.writing import check_convertible
    from .gguf_weights import write_merged_gguf

    folder = path.with_name("settings")
    config = adapter.base.config
    config.get_text_config().vocab_size = adapter.vocabulary_size or config.get_text_config().vocab_size
    config.save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    tokens = Template(tokenizer).chat_tokens()
    notes = []
    with _suggest_merged_on_error(adapter):
        check_convertible(folder, tokens)
    model = merge(adapter, path.with_name("scratch"))
    if omitted := list(filter(NOT_TEXT.match, model.changes)):
        notes.append(
            f"the file holds only the text model, so it lacks the update of {len(omitted)} tensors such as "
            f"{omitted[0]}, and they are not measured; --format merged keeps them"
        )
    weight_types = [quantisation] if quantisation else _DEFAULT_GGUF_TYPES
    with _suggest_merged_on_error(adapter):
        written = _write_first_sufficient(
            adapter, partial(write_merged_gguf, model, folder, path, tokens), weight_types
        )
    written.notes.extend(notes)
    return written


def _write_first_sufficient(
    adapter: Adapter, write: Callable[[str], UpdateMeasurement], weight_types: Sequence[str]
) -> WrittenWeights:
    """Write the weights in each type in turn, until the files hold enough of the update."""
    notes = []
    if adapter.quantization is not None:
        notes.append("the adapter was trained on an NF4 base model, so it is merged into those rounded weights")
    for weight_type in weight_types:
        begin_phase(f"writing the {weight_type.lower()} weights")
        measurement = write(weight_type)
        if measurement.kept >= UPDATE_KEPT_MIN:
            break
        remedy = "; choose a wider type" if weight_type == weight_types[-1] else ", so a wider type is written"
        notes.append(f"{weight_type.lower()} keeps only {100 * measurement.kept:.1f} % of the update{remedy}")
    if measurement.is_empty:
        notes.append("the adapter changes none of the base model's weights")
    return WrittenWeights(weight_type, measurement, notes)


@contextmanager
def _suggest_merged_on_error(adapter: Adapter) -> Iterator[None]:
    try:
        yield
    except LocalError as error:
        if error.field == "quantize":
            raise
        problem = f"{adapter.base.name} cannot be converted to GGUF: {error.message}"
        fix = "use `cyxnode export --format merged`, which transformers and vLLM load"
        raise LocalError(problem, field="format", fix=fix) from None
