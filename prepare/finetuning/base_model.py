"""Loads the base model of a fine-tuning job from the Hub, a folder or a GGUF file. Remote code is never run."""

from __future__ import annotations

import json
import re
import warnings
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from copy import deepcopy
from pathlib import Path
from typing import Any, cast

from ...common.hints import extra_command
from ...common.hub_errors import NoAccess, hub_error
from ...common.proxies import route_hugging_face
from ...executor.data.gguf_header import read_gguf_header
from ...executor.data.quantized import BadQuantization
from ...executor.families import find_family
from ...protocol.errors import LocalError, TransientError
from ...protocol.units import Precision

try:
    import peft  # noqa: F401 -- needed next, so its absence is reported before anything is downloaded
    import torch
    from transformers import (
        MODEL_FOR_CAUSAL_LM_MAPPING,
        MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING,
        AutoConfig,
        AutoModelForCausalLM,
        AutoModelForImageTextToText,
        AutoTokenizer,
        GenerationConfig,
    )
    from transformers.utils import cached_file, extract_commit_hash, logging
except ImportError as _error:
    raise LocalError(f"needs {_error.name}", field="finetune", fix=extra_command("finetune")) from None

from ...common.screen import is_watched
from ...protocol.causes import cause_of
from ..capture.fused_layers import fuse_layers
from ..jobs.hub_index import WEIGHTS, read_index
from ..jobs.hub_model import distinct_parameters, from_configuration, from_hub, shapes_only
from ..jobs.hub_names import StoredWeights, WrongCheckpoint, warn_of_unused
from ..jobs.quantized_checkpoint import take_quantization

_MODEL_FIX = "give OWNER/NAME of a model on Hugging Face, or a folder written by save_pretrained"
_INCOMPLETE_FIX = "give a model that was saved as a causal language model"


class BaseModel:
    """A causal language model. The constructor loads only its configuration, and raises LocalError if that fails."""

    def __init__(self, model: str, revision: str | None = None, adapter_tensors: Collection[str] = ()) -> None:
        """`adapter_tensors` are the names in an adapter that will be loaded into the model."""
        path = Path(model).expanduser()
        self.is_local = _exists(path)
        if not self.is_local and (model.startswith((".", "/", "~")) or path.suffix == ".gguf"):
            raise LocalError(f"{model} does not exist", field="model", fix=_MODEL_FIX)
        if self.is_local and revision is not None:
            raise LocalError("is only for a model on the hub", field="revision", fix="leave it out")
        if self.is_local and (path / "adapter_config.json").is_file():
            raise LocalError(f"{model} is an adapter", field="model", fix="give its base model, or a merged one")
        self.name = str(path.absolute()) if self.is_local else model
        self.revision = revision
        self._source: dict[str, Any] = {"pretrained_model_name_or_path": self.name, "revision": revision or "main"}
        if path.suffix == ".gguf":
            read_gguf_header(path)  # Validate the header first, because the reader in Transformers has no size limits.
            self._source = {"pretrained_model_name_or_path": str(path.absolute().parent), "gguf_file": path.name}
        route_hugging_face()
        with _errors_explained(self.name, revision):
            if not self.is_local:  # Pin one commit for the configuration, tokenizer, weights and adapter.
                config_path = cached_file(self.name, "config.json", revision=revision)
                self.revision = extract_commit_hash(config_path, None) or revision or "main"
                self._source["revision"] = self.revision
            self.config: Any = AutoConfig.from_pretrained(**self._source, trust_remote_code=False)
        self._auto_class, self._architecture = _classes(self.config, adapter_tensors)
        self.quantization = None if path.suffix == ".gguf" else take_quantization(self.config)
        """How the weights are stored. `config` describes the dequantized model."""
        self._attention = _attention_of(self.config, self._architecture)

    @property
    def needs_multimodal_class(self) -> bool:
        """Whether `AutoModelForCausalLM` would fail."""
        return type(self.config) not in MODEL_FOR_CAUSAL_LM_MAPPING

    @property
    def has_text_class(self) -> bool:
        """Whether `AutoModelForCausalLM` would give only the text model, which has other tensor names."""
        return MODEL_FOR_CAUSAL_LM_MAPPING.get(type(self.config), self._architecture) is not self._architecture

    @property
    def context(self) -> int | None:
        """The model's context length in tokens, if its configuration states one."""
        return getattr(self.config.get_text_config(), "max_position_embeddings", None)

    def tokenizer(self) -> Any:
        """Load the model's tokenizer."""
        with _errors_explained(self.name):
            return AutoTokenizer.from_pretrained(**self._source, trust_remote_code=False)

    def generation_settings(self) -> dict[str, Any]:
        """Return the settings that `generate` uses by default, in the form of `generation_config.json`."""
        path = self.file("generation_config.json")
        with _errors_explained(self.name):
            if path is None:
                settings = GenerationConfig.from_model_config(self.config).to_diff_dict()
            else:
                settings = json.loads(Path(path).read_bytes())
            return {name: value for name, value in settings.items() if not name.startswith("_")}

    def loaded(self, precision: Precision = "float32") -> Any:
        """Load the model with all its weights, and fuse its layers for training.

        A quantized model gets placeholders for its local files instead, so that it is uploaded as it is stored.
        """
        if self.quantization is None:
            model = self.stored(_dtype(precision))
            fuse_layers(model)
            return model
        is_text_part = self._architecture.config_class is type(self.config.get_text_config())
        config = deepcopy(self.config.get_text_config() if is_text_part else self.config)
        config._attn_implementation = _attention_of(config, self._architecture)
        folder = str(self.safetensors_folder())
        try:
            model = from_configuration(folder, self._architecture, config, "", _dtype(precision), self.quantization)
        except WrongCheckpoint as error:
            raise LocalError(error.message, field=error.field, fix=_INCOMPLETE_FIX) from None
        return _without_new_weights(model)

    def safetensors_folder(self) -> Path:
        """Return the folder with the model's configuration, after downloading its safetensors files into it."""
        if not self.is_local and not self.file(WEIGHTS) and (index_path := self.file(f"{WEIGHTS}.index.json")):
            with _errors_explained(self.name):
                names = sorted(set(json.loads(Path(index_path).read_bytes())["weight_map"].values()))
            for name in names:
                self.file(name)
        return Path(str(self.file("config.json"))).parent

    def file(self, name: str) -> str | None:
        """Return the local path of one of the model's files, or None if there is no such file."""
        if "gguf_file" in self._source:
            return None
        with _errors_explained(self.name):
            return cast(
                str | None,
                cached_file(self.name, name, revision=self.revision, _raise_exceptions_for_missing_entries=False),
            )

    def stored(self, dtype: torch.dtype | str = "auto", folder: Path | None = None) -> Any:
        """Load the unmodified model with Transformers, or its copy in `folder`.

        Weights loaded in their stored dtype stay memory-mapped.
        """
        source = self._source if folder is None else {"pretrained_model_name_or_path": str(folder)}
        with _errors_explained(self.name), progress_if_watched():
            model, report = self._auto_class.from_pretrained(
                **source,
                dtype=dtype,
                attn_implementation=self._attention,
                trust_remote_code=False,
                use_kernels=False,  # Kernels are remote code from the Hub.
                output_loading_info=True,
            )
        if missing := sorted(report["missing_keys"]):
            raise _missing_weight_error(missing[0])
        warn_of_unused(self.name, model, report["unexpected_keys"])
        return model

    def shapes(self, precision: Precision) -> Any:
        """Build the model from its configuration alone, so that it can be captured but not submitted.

        Raises LocalError, also if the safetensors headers on the Hub do not match the model.
        """
        settings = {"dtype": _dtype(precision), "attn_implementation": self._attention, "trust_remote_code": False}
        with _errors_explained(self.name):
            model = shapes_only(lambda: self._auto_class.from_config(deepcopy(self.config), **settings))
        try:
            index = read_index(self.name, self.revision or "main")
        except (LocalError, TransientError):  # Other formats cannot be inspected before they are downloaded.
            return model
        _check_stored(model, StoredWeights(model, index))
        return model

    def with_hub_weights(self, precision: Precision) -> Any:
        """Return the model with placeholders for its weights on the Hub, or None if nodes cannot fetch them."""
        if self.is_local:
            return None
        try:
            model = from_hub(
                self.name,
                self._auto_class,
                revision=self.revision or "main",
                dtype=_dtype(precision),
                attn_implementation=self._attention,
            )
        except WrongCheckpoint as error:
            raise LocalError(error.message, field=error.field, fix=_INCOMPLETE_FIX) from None
        except (NoAccess, BadQuantization):
            raise
        except (LocalError, TransientError) as error:
            reason = error.message if isinstance(error, LocalError) else str(error)
            text = f"nodes cannot fetch {self.name} from the hub ({reason}): its weights are loaded here and uploaded"
            warnings.warn_explicit(text, UserWarning, "cyxnode", 0)
            return None
        return _without_new_weights(model)


def _without_new_weights(model: Any) -> Any:
    """Return a model of placeholders, or raise LocalError if one of its weights had to be initialized."""
    if missing_names := [name for name, parameter in model.named_parameters() if parameter.requires_grad]:
        raise _missing_weight_error(missing_names[0])
    return model


def bitsandbytes_type(model: str) -> str | None:
    """Return "nf4", "fp4" or "int8" for a model that was saved quantized by bitsandbytes, and otherwise None."""
    route_hugging_face()
    try:
        settings = json.loads(Path(str(cached_file(model, "config.json"))).read_bytes()).get("quantization_config")
    except (OSError, ValueError, AttributeError):  # The model is not available, so only its name can tell.
        return "nf4" if model.lower().endswith("-bnb-4bit") else None
    if not isinstance(settings, dict):
        return None
    if settings.get("load_in_4bit"):
        return str(settings.get("bnb_4bit_quant_type", "fp4"))
    return "int8" if settings.get("load_in_8bit") else None


def _classes(config: Any, adapter_tensors: Collection[str]) -> tuple[Any, Any]:
    """Return the model's auto class and the architecture that it selects.

    Some multimodal models also load as a text model, with other tensor names. A new adapter for a known family gets the
    names of the repository's own class, and an existing adapter gets the class whose names it has.
    """
    if adapter_tensors:
        keeps_towers = any(".language_model." in name for name in adapter_tensors)
    else:
        is_text_only = any(name.endswith("ForCausalLM") for name in config.architectures or ())
        keeps_towers = not is_text_only and config.model_type == find_family(config.model_type).multimodal_type
    if not config.is_encoder_decoder:
        is_causal = type(config) in MODEL_FOR_CAUSAL_LM_MAPPING
        if type(config) in MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING and (keeps_towers or not is_causal):
            return AutoModelForImageTextToText, MODEL_FOR_IMAGE_TEXT_TO_TEXT_MAPPING[type(config)]
        if is_causal:
            return AutoModelForCausalLM, MODEL_FOR_CAUSAL_LM_MAPPING[type(config)]
    fix = "use cyxnode.train for other kinds of models"
    raise LocalError(f"is a {config.model_type}, not a causal language model", field="model", fix=fix)


def _attention_of(config: Any, architecture: Any) -> str | dict[str, str]:
    """Return `attn_implementation`. It covers every tower, because config.json could name remote code as a kernel."""
    attention = "sdpa" if architecture._supports_sdpa else "eager"
    if config.get_text_config() is config:
        return attention
    # Text never passes through the other towers, and some of them lack sdpa.
    towers = {name: getattr(config, name, None) is config.get_text_config() for name in config.sub_configs}
    return {"": attention} | {name: attention if is_text else "eager" for name, is_text in towers.items()}


def _check_stored(model: Any, checkpoint: StoredWeights) -> None:
    """Raise LocalError for a weight that `from_pretrained` would initialize randomly or fail to load."""
    optional = model._keys_to_ignore_on_load_missing or ()
    for weight, names in distinct_parameters(model):
        name = names[0]
        if (stored := checkpoint.find(names)) is None:
            # a tensor that is rearranged may become several weights
            if not checkpoint.rearranged and not any(re.search(pattern, name) for pattern in optional):
                raise _missing_weight_error(name)
        elif stored.shape != weight.shape:
            message = f"has the shape {list(weight.shape)}, and {stored} has {list(stored.shape)}"
            raise LocalError(message, field=f"model.{name}", fix=_INCOMPLETE_FIX)


def _dtype(precision: Precision) -> torch.dtype:
    return torch.bfloat16 if precision == "bf16" else torch.float32


def _exists(path: Path) -> bool:
    try:
        return path.exists()
    except (OSError, ValueError):  # The path is too long or contains a NUL byte.
        return False


def _missing_weight_error(name: str) -> LocalError:
    return LocalError(f"has no weight {name}, which would stay random", field="model", fix=_INCOMPLETE_FIX)


@contextmanager
def progress_if_watched() -> Iterator[None]:
    """Hide the progress bars of Transformers in non-interactive runs, where they would clutter log files."""
    bars: Any = logging
    hide = bars.is_progress_bar_enabled() and not is_watched()
    if hide:
        bars.disable_progress_bar()
    try:
        yield
    finally:
        if hide:
            bars.enable_progress_bar()


@contextmanager
def _errors_explained(name: str, revision: str | None = None) -> Iterator[None]:
    try:
        yield
    except Exception as error:  # Each file format raises its own exception type.
        if explained_error := hub_error(error, name, "model", revision=revision):
            raise explained_error from None
        if "Repo id must" in str(error):
            raise LocalError("cannot be loaded: it is not a model's name", field="model", fix=_MODEL_FIX) from None
        if "trust_remote_code" in str(error):
            fix = "use a model that transformers itself implements, or load it yourself and call cyxnode.train"
            raise LocalError("needs code from its repository, which is never run", field="model", fix=fix) from None
        if "ignore_mismatched_sizes" in str(error):
            fix = "restore its original config.json, with the quantization_config if it is quantized"
            raise LocalError("has weights of other shapes than config.json says", field="model", fix=fix) from None
        raise LocalError(f"cannot be loaded: {cause_of(error)}", field="model", fix=_MODEL_FIX) from None
