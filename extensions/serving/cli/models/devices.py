"""Tells where the registered models run, with the options that `cyxnode up` would use."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from .....common.platforms import is_linux
from .....common.text import plain
from .....protocol.errors import CyxError
from ...models.record import RegisteredModel

if TYPE_CHECKING:
    from ...provider.model_device import ModelDevice


async def find_device(home: Path, name: str | None) -> ModelDevice:
    """Return the device for GGUF models, and print a warning if it has a problem."""
    from .....node.hardware.configured import configured_plan
    from ...provider.model_device import find_model_device

    device = await find_model_device(configured_plan(home, name))
    if device.problem:
        click.echo(f"warning: {plain(device.problem)} (fix: {device.fix})", err=True)
    return device


async def device_texts(models: Sequence[RegisteredModel], home: Path, name: str | None) -> list[str]:
    """Return the device of each model, as far as it can be told without loading the model."""
    texts = ["its server" if model.record.server else "the jobs' device" for model in models]
    gguf_models = {index: model for index, model in enumerate(models) if model.record.path}
    if not is_linux():
        return ["nothing"] * len(models)
    if not gguf_models:
        return texts
    from ...models.kinds.llama import LlamaSource

    device = await find_device(home, name)
    source = LlamaSource()
    for index, model in gguf_models.items():
        texts[index] = "nothing"
        with suppress(CyxError):  # its files are missing or damaged
            texts[index] = device.device_text((await source.probe(model)).size)
    return texts
