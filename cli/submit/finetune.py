"""`cyxnode finetune`: trains a LoRA adapter for a language model on the network."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

import click
from click.core import ParameterSource

from ...client.training.preflight import check_finetuning, check_validation
from ...common.options import Heading, grouped, stacked
from ...frontend.finetuning.settings import (
    ALL_LINEAR,
    BATCH_SIZE,
    DPO_LEARNING_RATE,
    EPOCHS,
    LEARNING_RATE,
    OBJECTIVE_OPTIONS,
    QUANTIZATIONS,
    RANK,
    FinetuneSettings,
    module_names,
)
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import terms_of
from ..options.settings import bundled
from .startup import collecting_rarely, importing, show_phases
from .train import TrainOptions, submit_training, training_options


@dataclass(frozen=True, slots=True)
class RecipeOptions:
    """The training hyperparameters of `cyxnode finetune`."""

    epochs: int | None
    max_steps: int | None
    batch_size: int | None
    accumulation: int
    learning_rate: float | None
    schedule: Literal["constant", "linear", "cosine"]
    warmup: int
    weight_decay: float
    seed: int
    validation: str | None


def _template_text(_: click.Context, __: click.Parameter, path: Path | None) -> str | None:
    try:
        return None if path is None else path.read_text(encoding="utf-8-sig")
    except (OSError, UnicodeDecodeError) as error:
        raise LocalError(f"{path} cannot be read: {error}", field="chat_template", fix="give a Jinja file") from None


def _none_if_default(context: click.Context, option: click.Parameter, value: object) -> object:
    """Replace an option's default with None.

    The help shows the usual default, but the actual one may depend on the data or on a starting adapter.
    """
    return None if context.get_parameter_source(option.name or "") is ParameterSource.DEFAULT else value


@click.command(context_settings={"show_default": True})
@click.argument("model")
@click.argument("data")
@grouped(Heading.LORA)
@click.option(
    "--adapter", metavar="DIR", help="PEFT adapter to continue from. It decides rank, alpha and target modules."
)
@click.option(
    "--rank", "--lora-r", "rank", type=int, default=RANK, callback=_none_if_default, help="Rank of the LoRA adapter."
)
@click.option(
    "--alpha", "--lora-alpha", "alpha", type=float, help="LoRA scaling factor alpha.  [default: twice the rank]"
)
@click.option(
    "--dropout",
    "--lora-dropout",
    "dropout",
    type=float,
    default=0.0,
    callback=_none_if_default,
    help="Dropout on the adapter's input.",
)
@click.option(
    "--target-modules",
    default=ALL_LINEAR,
    callback=lambda context, option, text: module_names(_none_if_default(context, option, text)),
    help="Layers that get an adapter, such as q_proj,v_proj.",
)
@click.option(
    "--quantize", type=click.Choice(QUANTIZATIONS), help="QLoRA: nodes keep the base model's linear layers in 4 bits."
)
@grouped(Heading.TRAINING)
@click.option("--epochs", type=int, help=f"Passes over the data.  [default: {EPOCHS}]")
@click.option("--max-steps", type=int, help="Optimizer steps, instead of --epochs.")
@click.option(
    "--batch-size",
    type=int,
    default=BATCH_SIZE,
    callback=_none_if_default,
    help="Examples per batch. If not given, batches are packed to the tokens of that many average examples.",
)
@click.option("--accumulation", type=int, default=1, help="Gradient accumulation: batches per optimizer step.")
@click.option(
    "--learning-rate",
    "--lr",
    "learning_rate",
    type=float,
    default=LEARNING_RATE,
    callback=_none_if_default,
    help=f"Peak learning rate of AdamW. For DPO, the default is {DPO_LEARNING_RATE:.5f}.",
)
@click.option(
    "--schedule",
    type=click.Choice(["constant", "linear", "cosine"]),
    default="constant",
    help="Learning rate schedule.",
)
@click.option("--warmup", type=int, default=0, help="Learning rate warm-up steps.")
@click.option("--weight-decay", type=float, default=0.0, help="Weight decay of AdamW.")
@click.option("--seed", type=int, default=0, help="Random seed for adapter initialization, batch order and dropout.")
@stacked(
    *(click.option(f"--{name.replace('_', '-')}", type=float, help=text) for name, text in OBJECTIVE_OPTIONS.items())
)
@grouped(Heading.DATA)
@click.option(
    "--max-length",
    type=int,
    help="Truncate conversations, and split texts, at this many tokens.  [default: the context length]",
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
    """Fine-tune a language model with LoRA, and get a PEFT adapter. MODEL is OWNER/NAME on Hugging Face, a model's
    folder, or an adapter's. DATA is a JSONL, JSON, Parquet or CSV file of conversations or texts (SFT), or of
    preference pairs (DPO); the worker and the jurors can read them."""
    arguments = asdict(training) | {"validation": _parse_validation(training.validation)}
    arguments |= {"precision": options.precision, "gpus": options.gpus, **options.intervals, **options.terms}
    arguments = {name: value for name, value in arguments.items() if value is not None}
    check_finetuning(model, data, settings, arguments)
    check_validation(data, arguments)
    show_phases()
    with collecting_rarely():
        from ...client.requester.adapter import AdapterPlan, prepare_adapter_folder

        folder = "" if options.output is None or options.is_offline else str(prepare_adapter_folder(options.output))
        options.check()
        with importing("PyTorch and transformers"):
            from ...client.training.finetuning import Finetuning
        client = None if options.is_offline else options.client()
        finetuning = Finetuning(model, data, settings, arguments, client, as_flags=True)
    plan = AdapterPlan(finetuning.config, folder).encode()
    with finetuning.advising():
        return submit_training(options, model, finetuning.prepared, terms_of(finetuning.terms), plan, finetuning.advise)


def _parse_validation(text: str | None) -> float | str | None:
    try:
        return None if text is None else float(text)
    except ValueError:
        return text
