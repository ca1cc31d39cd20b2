"""Classifies the methods that a subclass of `Trainer` overrides.

A job calls the methods that build data, loss, optimizer and scheduler. It never runs the training loop, so an override
of any part of that loop is refused, unless that part only reports or saves.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from ...protocol.errors import LocalError
from .frameworks import framework_fix

HONOURED = frozenset(
    {
        "get_train_dataloader", "get_eval_dataloader", "_get_dataloader", "_get_train_sampler", "_get_eval_sampler",
        "_set_signature_columns_if_needed", "_remove_unused_columns", "_get_collator_with_removed_columns",
        "get_batch_samples", "_get_num_items_in_batch", "compute_loss", "compute_loss_context_manager",
        "autocast_smart_context_manager", "create_optimizer", "create_scheduler", "get_optimizer_cls_and_kwargs",
        "get_decay_parameter_names", "call_model_init", "save_model", "_save",
    }
)  # fmt: skip
WITHOUT_EFFECT = frozenset(
    {
        "_validate_args", "_build_accelerator_args", "create_accelerator_and_postprocess", "_move_model_to_device",
        "get_test_dataloader", "predict", "num_examples", "floating_point_ops", "store_flos", "init_hf_repo",
        "create_model_card", "push_to_hub", "add_callback", "pop_callback", "remove_callback", "log_metrics",
        "save_metrics", "save_state", "metrics_format", "is_local_process_zero", "is_world_process_zero",
        "_load_from_checkpoint", "_load_rng_state", "_load_optimizer_and_scheduler", "_get_learning_rate",
    }
)  # fmt: skip
REPORTED = frozenset(
    {
        "log", "evaluate", "_evaluate", "evaluation_loop", "prediction_step", "_maybe_log_save_evaluate",
        "_save_checkpoint", "_save_optimizer_and_scheduler", "_save_rng_state", "_push_from_checkpoint",
    }
)  # fmt: skip
_KNOWN_SUBCLASSES = {
    "transformers": ("Seq2SeqTrainer",),
    "trl": ("SFTTrainer", "DPOTrainer", "_BaseTrainer", "BaseTrainer"),
    "sentence_transformers": ("SentenceTransformerTrainer", "BaseTrainer"),
}
"""By package, the subclasses whose overrides of the training loop leave the weights as they are."""


def check_methods(trainer: Any) -> list[str]:
    """Return a warning for each override that is not called. Raises LocalError if one may change the weights."""
    warnings = []
    for owner, name in overridden_methods(trainer):
        if name in REPORTED:
            warnings.append(f"{owner}.{name} is not called during training")
        elif name not in HONOURED | WITHOUT_EFFECT:
            fix = "move the change into compute_loss, the data collator, create_optimizer or create_scheduler"
            if "unsloth" in sys.modules:  # It rewrites the classes of TRL and transformers.
                fix = framework_fix("Unsloth")
            elif type(trainer).__module__.startswith("trl."):
                fix = "of TRL's trainers, use SFTTrainer or DPOTrainer"
            message = "overrides a part of the Trainer's loop, which nodes do not run"
            raise LocalError(message, field=f"{owner}.{name}", fix=fix)
    return warnings


def overridden_methods(trainer: Any) -> Iterator[tuple[str, str]]:
    """Yield the owner and name of each method of `Trainer` that the object or an unknown subclass replaces."""
    from transformers import Trainer

    classes = type(trainer).__mro__
    owners = [("trainer", vars(trainer))]
    owners += [(kind.__name__, vars(kind)) for kind in classes[: classes.index(Trainer)] if not _is_known(kind)]
    for owner, members in owners:
        for name in members:
            if not name.startswith("__") and callable(getattr(Trainer, name, None)):
                yield owner, name


def _is_known(kind: type) -> bool:
    return kind.__name__ in _KNOWN_SUBCLASSES.get(kind.__module__.partition(".")[0], ())
