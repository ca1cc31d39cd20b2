"""`cyxnode finetune`: from a language model and conversations to a LoRA adapter."""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Literal

import click
from click.core import ParameterSource

from ...client.finetuning.settings import (
    ALL_LINEAR,
    BATCH_SIZE,
    EPOCHS,
    LEARNING_RATE,
    QUANTIZATIONS,
    RANK,
    FinetuneSettings,
    module_names,
)
from ...protocol.errors import LocalError
from ..options.settings import bundled
from .train import TrainOptions, submit_training, training_options


@dataclass(frozen=True, slots=True)
class RecipeOptions:
    """How the adapter is trained, and where."""

    epochs: int | None
    max_steps: int | None
    batch_size: int | None
    accumulation: int
    learning_rate: float
    schedule: Literal["constant", "linear", "cosine"]
    warmup: int
    weight_decay: float
    seed: int
    validation: str | None
    required_device: str | None


def _template_text(_: click.Context, __: click.Parameter, path: Path | None) -> str | None:
    try:
        return None if path is None else path.read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="chat_template", fix="give a Jinja file") from None


def _if_given(context: click.Context, _: click.Parameter, size: int) -> int | None:
    """A batch size that the user gives counts conversations exactly; the default only sizes packed batches."""
    return None if context.get_parameter_source("batch_size") is ParameterSource.DEFAULT else size


@click.command(context_settings={"show_default": True})
@click.argument("model")
@click.argument("data")
@click.option("--rank", "--lora-r", "rank", type=int, default=RANK, help="Rank of the LoRA adapter.")
@click.option(
    "--alpha", "--lora-alpha", "alpha", type=float, help="LoRA scaling factor alpha.  [default: twice the rank]"
)
@click.option("--dropout", "--lora-dropout", "dropout", type=float, default=0.0, help="Dropout on the adapter's input.")
@click.option(
    "--target-modules",
    default=ALL_LINEAR,
    callback=lambda _, __, text: module_names(text),
    help="Layers that get an adapter, such as q_proj,v_proj.",
)
@click.option(
    "--quantize", type=click.Choice(QUANTIZATIONS), help="QLoRA: nodes keep the base model's linear layers in 4 bits."
)
@click.option("--epochs", type=int, help=f"Passes over the data.  [default: {EPOCHS}]")
@click.option("--max-steps", type=int, help="Number of optimizer steps, instead of --epochs.")
@click.option(
    "--batch-size",
    type=int,
    default=BATCH_SIZE,
    callback=_if_given,
    help="Number of conversations per batch. Unless it is given, batches are packed by their tokens, "
    "starting from those of so many mean conversations.",
)
@click.option(
    "--accumulation", type=int, default=1, help="Gradient accumulation: number of batches per optimizer step."
)
@click.option(
    "--learning-rate", "--lr", "learning_rate", type=float, default=LEARNING_RATE, help="Peak learning rate of AdamW."
)
@click.option(
    "--schedule",
    type=click.Choice(["constant", "linear", "cosine"]),
    default="constant",
    help="Learning rate schedule.",
)
@click.option("--warmup", type=int, default=0, help="Number of learning rate warm-up steps.")
@click.option("--weight-decay", type=float, default=0.0, help="Weight decay of AdamW.")
@click.option("--seed", type=int, default=0, help="Random seed for adapter initialization, batch order and dropout.")
@click.option(
    "--max-length", type=int, help="Truncate conversations to this many tokens.  [default: the context length]"
)
@click.option(
    "--validation", metavar="FILE|FRACTION", help="Validation set: a file, or a fraction of DATA such as 0.1."
)
@click.option("--revision", help="Branch, tag or commit of a model on the hub.")
@click.option(
    "--chat-template",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=_template_text,
    help="Jinja file that replaces the tokenizer's chat template.",
)
@click.option("--upload-base", is_flag=True, help="Upload the base weights, for nodes that cannot reach the hub.")
@click.option(
    "--required-device", type=click.Choice(["cpu", "cuda"]), help="Accept bids only from nodes with this device."
)
@training_options(output="Folder for the adapter, the job's weights and the receipt.")
@bundled("settings", FinetuneSettings)
@bundled("training", RecipeOptions)
@bundled("options", TrainOptions)
def finetune(
    model: str,
    data: str,
    settings: FinetuneSettings,
    training: RecipeOptions,
    options: TrainOptions,
) -> int:
    """Fine-tune a language model with LoRA, and get a PEFT adapter. MODEL is OWNER/NAME on Hugging Face, or a folder.
    DATA is a JSONL, JSON, Parquet or CSV file of conversations; the worker and the jurors can read them."""
    from ...client.requester.adapter import AdapterPlan, free_folder

    if not options.stays_here:
        options.client()  # a wrong key is told before the model is captured, which takes a while
    folder = "" if options.output is None or options.stays_here else str(free_folder(options.output))

    from ...client.finetuning.lora import lora_job
    from ...client.jobs.job import prepare
    from ...client.jobs.job_file import terms_of
    from ...client.requester.orders import wish_of_job

    given = asdict(training) | {"validation": _share_or_path(training.validation)}
    given |= {"precision": options.precision, "budget": options.budget, "gpus": options.gpus}
    job, terms, config = lora_job(model, data, settings, {name: one for name, one in given.items() if one is not None})
    prepared = prepare(job)
    wish = replace(wish_of_job(prepared, terms_of(terms)), adapter=AdapterPlan(config, folder).encode())
    return submit_training(options, model, wish, prepared)


def _share_or_path(given: str | None) -> float | str | None:
    try:
        return None if given is None else float(given)
    except ValueError:
        return given
