"""`python -m cyxnode.gateway.tuning.capturing FOLDER`: make an order of a model and a file of conversations.

A process of its own, so that the gateway holds neither torch nor the model. It gets a Wanted on its standard input and
leaves in FOLDER the packed training, the adapter's configuration and any warnings. What is wrong with the model or the
data comes back on its standard output.
"""

from __future__ import annotations

import sys
import warnings
from pathlib import Path

import msgspec

from ...client.finetuning.settings import FinetuneSettings
from ...client.requester.adapter import write_adapter_config
from ...client.requester.packed import write_packed
from ...protocol.errors import LocalError
from ...protocol.units import Precision

PACKED, WARNINGS = "training.order", "warnings.json"


class Wanted(msgspec.Struct, frozen=True, kw_only=True):
    """`model`: its name on a hub, its folder, or a GGUF file. The other two are paths."""

    model: str
    train: str
    validation: str | None
    epochs: int
    batch_size: int | None
    learning_rate: float
    seed: int
    precision: Precision | None = None


class Refusal(msgspec.Struct, frozen=True):
    """A LocalError on its way out."""

    message: str
    field: str
    fix: str


def main(folder: Path) -> int:
    """Its exit status."""
    wanted = msgspec.json.decode(sys.stdin.buffer.read(), type=Wanted)
    try:
        with warnings.catch_warnings(record=True) as heard:
            _capture(wanted, folder)
    except LocalError as error:
        sys.stdout.buffer.write(msgspec.json.encode(Refusal(error.message, error.field, error.fix)))
        return 2
    ours = [str(one.message).replace(f"{folder}/", "") for one in heard if one.filename == "cyxnode"]
    (folder / WARNINGS).write_bytes(msgspec.json.encode(ours))
    return 0


def _capture(wanted: Wanted, folder: Path) -> None:
    from ...client.finetuning.lora import lora_job
    from ...client.jobs.job_file import Terms
    from ...client.requester.orders import captured

    training = {name: getattr(wanted, name) for name in ("epochs", "batch_size", "learning_rate", "seed", "precision")}
    if wanted.validation is not None:
        training["validation"] = _named(folder / "validation.jsonl", wanted.validation)
    job, _, config = lora_job(wanted.model, _named(folder / "train.jsonl", wanted.train), FinetuneSettings(), training)
    write_packed(captured(job, Terms()), folder / PACKED)
    write_adapter_config(config, folder)


def _named(link: Path, file: str) -> Path:
    """A file under a name that tells what it is."""
    link.unlink(missing_ok=True)
    link.symlink_to(file)
    return link


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
