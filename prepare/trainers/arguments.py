"""Classifies the fields of `TrainingArguments` and its subclasses by what a job does with them.

A field is honoured, has no effect on the result, is reported, or is refused. A field in none of these tables comes from
another version of its library, and is refused unless it has its default value. The fields of the user's own subclass
need no table, since only the user's code reads them.
"""

from __future__ import annotations

from dataclasses import MISSING, Field, fields
from typing import Any

from ...protocol.errors import LocalError

_LIBRARIES = ("transformers", "trl", "sentence_transformers")
HONOURED = frozenset(
    {
        # The Trainer's own loader, loss, optimizer and scheduler read these.
        "per_device_train_batch_size", "num_train_epochs", "max_steps", "learning_rate", "lr_scheduler_type",
        "lr_scheduler_kwargs", "warmup_steps", "warmup_ratio", "optim", "optim_args", "optim_target_modules",
        "weight_decay", "adam_beta1", "adam_beta2", "adam_epsilon", "gradient_accumulation_steps",
        "label_smoothing_factor", "seed", "data_seed", "accelerator_config", "dataloader_drop_last",
        "dataloader_num_workers", "dataloader_in_order", "dataloader_persistent_workers", "remove_unused_columns",
        "label_names", "train_sampling_strategy", "group_by_length", "length_column_name", "use_cache",
        # These become settings of the job.
        "output_dir", "max_grad_norm", "bf16", "eval_strategy", "eval_steps", "per_device_eval_batch_size",
        "eval_on_start", "save_strategy", "save_steps", "load_best_model_at_end", "metric_for_best_model",
        "greater_is_better", "report_to", "run_name", "fp16",
        # SFTConfig
        "model_init_kwargs", "trust_remote_code", "router_aux_loss_coef", "chat_template_path", "dataset_text_field",
        "dataset_kwargs", "eos_token", "pad_token", "max_length", "truncation_mode", "shuffle_dataset", "packing",
        "packing_strategy", "padding_free", "pad_to_multiple_of", "eval_packing", "completion_only_loss",
        "assistant_only_loss", "loss_type",
        # DPOConfig. `dpo.py` refuses the values that its loss does not implement.
        "beta", "loss_weights", "label_smoothing", "disable_dropout", "f_divergence_type", "f_alpha_divergence_coef",
        "ld_alpha", "use_weighting", "discopop_tau", "sync_ref_model", "ref_model_mixup_alpha", "ref_model_sync_steps",
        "precompute_ref_log_probs", "precompute_ref_batch_size",
        # sentence-transformers
        "prompts", "batch_sampler", "multi_dataset_batch_sampler", "router_mapping", "learning_rate_mapping",
    }
)  # fmt: skip
WITHOUT_EFFECT = frozenset(
    {
        # Workers choose how to use their memory and devices.
        "activation_checkpointing", "activation_checkpointing_kwargs", "gradient_checkpointing",
        "gradient_checkpointing_kwargs", "activation_offloading", "torch_compile", "torch_compile_backend",
        "torch_compile_mode", "use_liger_kernel", "liger_kernel_config", "torch_empty_cache_steps", "tf32", "use_cpu",
        "full_determinism", "local_rank", "average_tokens_across_devices", "ddp_find_unused_parameters",
        "ddp_bucket_cap_mb", "ddp_broadcast_buffers", "ddp_static_graph", "ddp_backend", "ddp_timeout", "fsdp_config",
        "dataloader_pin_memory", "dataloader_prefetch_factor", "dataloader_multiprocessing_context", "dataset_num_proc",
        # A job has its own progress display and log.
        "logging_strategy", "logging_steps", "logging_first_step", "logging_dir", "log_on_each_node",
        "logging_nan_inf_filter", "include_num_input_tokens_seen", "log_level", "log_level_replica", "disable_tqdm",
        "project", "trackio_space_id", "trackio_bucket_id", "trackio_static_space_id", "skip_memory_metrics",
        # These apply to the script's own calls, such as `evaluate` and `push_to_hub`, or to resuming.
        "do_train", "do_eval", "do_predict", "prediction_loss_only", "eval_do_concat_batches", "eval_use_gather_object",
        "eval_accumulation_steps", "include_for_metrics", "batch_eval_metrics", "generation_max_length",
        "generation_num_beams", "generation_config", "sortish_sampler", "hub_token", "hub_private_repo", "hub_model_id",
        "hub_strategy", "hub_always_push", "hub_revision", "save_only_model", "save_on_each_node", "ignore_data_skip",
        "restore_callback_states_from_checkpoint",
    }
)  # fmt: skip
REPORTED = {
    "auto_find_batch_size": "the job goes to a node with enough memory for the whole batch",
    "bf16_full_eval": "nodes evaluate in the precision of training",
    "fp16_full_eval": "nodes evaluate in the precision of training",
    "debug": "nodes stop at the first value that is not finite",
    "enable_jit_checkpoint": "an interrupted job resumes by itself",
    "eval_delay": "nodes evaluate from the start",
    "predict_with_generate": "nodes compute only the validation loss; call trainer.evaluate() after training",
    "push_to_hub": "no checkpoint is pushed; call trainer.push_to_hub() after training",
    "save_total_limit": "every checkpoint is delivered and paid for",
}
"""What happens instead, for each field that is not applied and does not change the weights."""
_SEVERAL_GPUS = "leave it out; gpus=N trains on several GPUs"
REFUSED = {
    "neftune_noise_alpha": "leave it out",
    "resume_from_checkpoint": "load the checkpoint with from_pretrained, and train it with a new optimizer",
    "deepspeed": _SEVERAL_GPUS,
    "fsdp": _SEVERAL_GPUS,
    "parallelism_config": _SEVERAL_GPUS,
}
"""The fix for each field without which a job would give other weights."""


def check_arguments(arguments: Any) -> list[str]:
    """Return a warning for each field that is not applied. Raises LocalError if one would change the weights."""
    if refused := [name for name in REFUSED if getattr(arguments, name, None)]:
        fix = "; ".join(dict.fromkeys(REFUSED[name] for name in refused))
        raise LocalError("is set in the Trainer, and nodes cannot apply it", field=", ".join(refused), fix=fix)
    if arguments.world_size > 1:
        fix = "run it without torchrun or accelerate launch, and give gpus=N"
        raise LocalError("runs in several processes, each of which would pay for a job", field="Trainer", fix=fix)
    if arguments.n_gpu > 1:
        fix = "set use_cpu=True or CUDA_VISIBLE_DEVICES=0, and give gpus=N"
        raise LocalError(f"splits each batch among {arguments.n_gpu} local GPUs", field="Trainer", fix=fix)
    known_names = {*HONOURED, *WITHOUT_EFFECT, *REPORTED, *REFUSED}
    library_classes = (kind for kind in type(arguments).__mro__ if kind.__module__.partition(".")[0] in _LIBRARIES)
    for field in fields(next(library_classes)):
        if field.init and field.name not in known_names and not _is_default(field, getattr(arguments, field.name)):
            raise LocalError("is unknown to cyxnode, and may change the weights", field=field.name, fix="leave it out")
    return [f"{name} is not applied: {text}" for name, text in REPORTED.items() if getattr(arguments, name, None)]


def _is_default(field: Field[Any], value: object) -> bool:
    default = field.default if field.default_factory is MISSING else field.default_factory()
    return (value == default) is True
