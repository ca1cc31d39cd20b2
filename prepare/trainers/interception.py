"""Redirects `Trainer.train` while a script runs, without importing transformers for scripts that do not use it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from types import ModuleType
from typing import Any

import torch

from ...common.import_hooks import PatchingFinder
from ..capture.loaded_tensors import checkpoint_tensors, noting_load, noting_save
from .deferred_weights import has_deferred_weights
from .gpu_substitutes import CpuForCuda, cuda_substitutes, matching_marked_layers, without_flash_attention


@contextmanager
def intercepting(
    train: Callable[..., Any],
    trainers: Sequence[Any] = (),
    load: Callable[..., Any] | None = None,
    *,
    reports_gpu: bool = False,
) -> Iterator[None]:
    """Call `train(trainer, ...)` in place of the method, for `Trainer`, for `trainers` and for new Trainers.

    If `load` is given, a model's `from_pretrained` calls it, with the real function before its own arguments, and the
    CPU stands in for a missing GPU. See `cuda_substitutes` for `reports_gpu`.
    """
    with ExitStack() as stack:

        def patch(owner: object, name: str, function: object) -> None:
            stack.callback(setattr, owner, name, vars(owner)[name])
            setattr(owner, name, function)

        def redirect(kind: type) -> None:
            owner = next(base for base in kind.__mro__ if "train" in vars(base))  # An override may have its own loop.
            patch(owner, "train", lambda trainer, *args, **kwargs: train(trainer, *args, **kwargs))

        def patch_trainer(module: ModuleType) -> None:
            initialize = module.Trainer.__init__

            @wraps(initialize)
            def initialize_and_redirect(trainer: Any, *args: Any, **kwargs: Any) -> None:
                redirect(type(trainer))
                initialize(trainer, *args, **kwargs)

            patch(module.Trainer, "__init__", initialize_and_redirect)
            patch(module.Trainer, "_move_model_to_device", _unless_deferred(module.Trainer._move_model_to_device))
            for kind in (module.Trainer, *map(type, trainers)):
                redirect(kind)

        def patch_arguments(module: ModuleType) -> None:
            patch(module.TrainingArguments, "__post_init__", _without_gpu(module.TrainingArguments.__post_init__))

        def patch_models(module: ModuleType) -> None:
            original = noting_load(module.PreTrainedModel.from_pretrained.__func__, checkpoint_tensors)
            replacement = original if load is None else wraps(original)(partial(load, original))
            patch(module.PreTrainedModel, "from_pretrained", classmethod(replacement))
            patch(module.PreTrainedModel, "save_pretrained", noting_save(module.PreTrainedModel.save_pretrained))
            if load is not None:
                name = "_check_and_adjust_attn_implementation"
                patch(module.PreTrainedModel, name, without_flash_attention(getattr(module.PreTrainedModel, name)))

        def patch_quantized_layers(module: ModuleType) -> None:
            if load is not None:
                for name in ("Linear4bit", "Linear8bitLt"):
                    patch(module, name, matching_marked_layers(getattr(module, name)))

        if load is not None and not torch.cuda.is_available():
            stack.enter_context(CpuForCuda())
            for name, substitute in cuda_substitutes(reports_gpu=reports_gpu):
                patch(torch.cuda, name, substitute)
        patches = {
            "bitsandbytes.nn": patch_quantized_layers,
            "transformers.modeling_utils": patch_models,
            "transformers.trainer": patch_trainer,
            "transformers.training_args": patch_arguments,
        }
        for name in patches.keys() & sys.modules.keys():
            patches[name](sys.modules[name])
        finder = PatchingFinder(patches)
        sys.meta_path.insert(0, finder)
        stack.callback(sys.meta_path.remove, finder)
        yield


def _unless_deferred(move: Callable[..., None]) -> Callable[..., None]:
    """Wrap a Trainer's placement of its model, which would download all weights to put them on a local GPU."""

    def move_loaded_model(trainer: Any, model: Any, device: torch.device) -> None:
        if not has_deferred_weights(model):
            move(trainer, model, device)

    return move_loaded_model


def _without_gpu(validate: Callable[[Any], None]) -> Callable[[Any], None]:
    """Wrap the validation of `TrainingArguments`, which refuses bf16 and tf32 on a machine that has no GPU."""

    def validate_for_cpu(arguments: Any) -> None:
        if not torch.cuda.is_available():
            arguments.use_cpu = True
            arguments.tf32 = None
        validate(arguments)

    return validate_for_cpu
