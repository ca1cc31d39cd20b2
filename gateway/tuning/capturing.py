"""`python -m cyxnode.gateway.tuning.capturing FOLDER`: make an order of a model and a file of conversations.

A process of its own, so that the gateway holds neither torch nor the model. It gets a Wanted on its standard input and
leaves in FOLDER the packed training and the adapter's configuration. What is wrong with the model or the data comes
back on its standard output.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import msgspec

from ...client.requester.packed import write_packed
from ...protocol.errors import LocalError
from ...protocol.units import Precision

EPOCHS, BATCH, LEARNING_RATE = 3, 4, 2e-4
RANK, ALPHA = 8, 16
PROJECTIONS = ("q_proj", "v_proj", "o_proj", "up_proj", "down_proj")
"""Layers of most language models that an adapter changes; others have all their linear ones changed."""
PACKED = "training.order"


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """`model`: its name on a hub, its folder, or a GGUF file. The other two are paths."""

    model: str
    train: str
    validation: str | None
    epochs: int
    batch_size: int
    learning_rate: float
    seed: int
    precision: Precision = "float32"


class Refusal(msgspec.Struct, frozen=True):
    """A LocalError on its way out."""

    message: str
    field: str
    fix: str


def main(folder: Path) -> int:
    """Its exit status."""
    wanted = msgspec.json.decode(sys.stdin.buffer.read(), type=Wanted)
    try:
        _capture(wanted, folder)
    except LocalError as error:
        sys.stdout.buffer.write(msgspec.json.encode(Refusal(error.message, error.field, error.fix)))
        return 2
    return 0


def _capture(wanted: Wanted, folder: Path) -> None:
    from ...client.jobs.job import Job
    from ...client.jobs.job_file import Terms
    from ...client.jobs.order import Recipe
    from ...client.requester.orders import captured

    model, tokenizer = _adapted(wanted, folder)
    recipe = Recipe(
        epochs=wanted.epochs, learning_rate=wanted.learning_rate, clip=1.0, seed=wanted.seed, precision=wanted.precision
    )
    job = Job(
        model=model,
        data=_named(folder / "train.jsonl", wanted.train),
        tokenizer=tokenizer,
        validation=0 if wanted.validation is None else _named(folder / "validation.jsonl", wanted.validation),
        batch_size=wanted.batch_size,
        recipe=recipe,
    )
    write_packed(captured(job, Terms()), folder / PACKED)


def _named(link: Path, file: str) -> Path:
    """A file under a name that tells what it is."""
    link.unlink(missing_ok=True)
    link.symlink_to(file)
    return link


def loaded(model: str, precision: Precision = "float32") -> tuple[Any, Any]:
    """The model of a hub, a folder or a GGUF file, and its tokenizer. Raises LocalError."""
    try:
        import peft  # noqa: F401 -- what comes next needs it
        import torch
        from transformers import AutoModelForCausalLM, AutoTokenizer
    except ImportError as error:
        raise LocalError(f"needs {error.name}", field="model", fix="pip install 'cyxnode[finetune]'") from None
    path = Path(model)
    source: dict[str, Any] = {"pretrained_model_name_or_path": model}
    if path.suffix == ".gguf":
        source = {"pretrained_model_name_or_path": path.parent, "gguf_file": path.name}
    try:
        return (
            AutoModelForCausalLM.from_pretrained(
                **source, dtype=torch.bfloat16 if precision == "bf16" else torch.float32
            ),
            AutoTokenizer.from_pretrained(**source),
        )
    except (OSError, ValueError) as error:
        cause = " ".join(str(error).split())[:200]
        raise LocalError(f"cannot be loaded: {cause}", field="model", fix="name one of a hub, as owner/name") from None


def _adapted(wanted: Wanted, folder: Path) -> tuple[Any, Any]:
    """The model with an adapter that has learnt nothing yet, and its tokenizer."""
    bare, tokenizer = loaded(wanted.model, wanted.precision)
    import torch
    from peft import LoraConfig, get_peft_model

    found = {name.rpartition(".")[2] for name, _ in bare.named_modules()}
    layers = [name for name in PROJECTIONS if name in found] or "all-linear"
    torch.manual_seed(wanted.seed)
    config = LoraConfig(r=RANK, lora_alpha=ALPHA, target_modules=layers, task_type="CAUSAL_LM")
    model = get_peft_model(bare, config)
    model.peft_config["default"].save_pretrained(str(folder))
    return model, tokenizer


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
