"""Release 0.1.0's --gguf and separate token prices in `models`."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from .....cli.legacy.extending import Callback, add_option, is_given, make_optional, subcommand, wrap
from .....cli.legacy.market import PROMPT_DIVISOR
from .....cli.notices import warn
from .....protocol.errors import LocalError
from .....protocol.units import format_cyx, parse_cyx
from ...models.home_registry import registry_folders
from ...models.record import find_registered
from ...provider.legacy import read_migrated


def extend_models(group: click.Command) -> None:
    add = subcommand(group, "add")
    price = subcommand(group, "price")
    for command in (add, price):
        add_option(command, "--prompt-price", default=None)
        add_option(command, "--generated-price", default=None)
    add_option(add, "--gguf", type=click.Path(path_type=Path, dir_okay=False), default=None)
    make_optional(price, "price")
    wrap(add, _add)
    wrap(price, _price)


def _add(
    proceed: Callback, gguf: Path | None, prompt_price: str | None, generated_price: str | None, **parameters: Any
) -> Any:
    if gguf is not None:
        if parameters["place"] is not None:
            raise LocalError("cannot be combined with --from", field="gguf", fix="leave out one of them")
        if not gguf.is_file():  # --from would look for a repository of this name
            raise LocalError(f"{gguf} does not exist", field="gguf", fix="give the path of a GGUF file")
        parameters["place"] = str(gguf.absolute())
    if generated_price is not None:
        parameters["price"] = _one_price(prompt_price, generated_price)
    elif prompt_price is not None:
        raise LocalError("is missing", field="generated-price", fix="give the CYX for 1,000 generated tokens")
    return proceed(**parameters)


def _price(proceed: Callback, prompt_price: str | None, generated_price: str | None, **parameters: Any) -> Any:
    if generated_price is not None:
        parameters["price"] = _one_price(prompt_price, generated_price)
    elif prompt_price is not None:
        if parameters["price"] is None:
            registered = read_migrated(registry_folders(parameters["home"], parameters["name"]))[0]
            parameters["price"] = format_cyx(find_registered(registered, parameters["model"]).record.price)
        _check_prompt_price(prompt_price, parse_cyx(parameters["price"], field="price"))
    elif parameters["price"] is None:
        raise LocalError("is missing", field="price", fix="give the CYX for 1,000 tokens after the model's name")
    return proceed(**parameters)


def _one_price(prompt_price: str | None, generated_price: str) -> str:
    """Convert the two prices of release 0.1.0 into the value of --price."""
    if is_given("price"):
        raise LocalError("is given twice", field="price", fix="leave out --generated-price")
    price = parse_cyx(generated_price, field="generated-price")
    if not price:  # A price of 0 now means that it is derived from the throughput.
        warn(f"a model cannot be free: it gets the lowest price, {format_cyx(1)} CYX for 1,000 tokens")
    if prompt_price is not None:
        _check_prompt_price(prompt_price, price)
    return format_cyx(max(1, price))


def _check_prompt_price(text: str, price: int) -> None:
    if parse_cyx(text, field="prompt-price") != price // PROMPT_DIVISOR:
        warn("--prompt-price has no effect: a prompt token always costs a quarter of a generated one")
