"""`cyxnode models add`: tests a language model and adds it to the local registry."""

# ruff: noqa: RUF009 -- `setting` and `included` return dataclass fields

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec
import trio
from click.core import ParameterSource

from .....cli.options.settings import home_option
from .....common.options import Heading, included, option, options_from, setting, stacked
from .....common.platforms import is_linux, needs_linux
from .....common.text import plain
from .....protocol.errors import LocalError
from .....protocol.language_model import model_id
from .....protocol.limits.conversation import CONVERSATIONS_MAX
from .....protocol.units import parse_cyx
from ...export.export import measurement_json, servable_model
from ...gguf.location import FILES, QUANTISATIONS, gguf_file, is_hub_file, is_server

if TYPE_CHECKING:
    from ...models.adding import ModelDraft
    from ...models.record import RegisteredModel


_setting = partial(setting, env=False)
_name_option = option(
    "--name",
    default=None,
    help="Identity (a folder in --home) whose own model registry is used (default: the one that all nodes share).",
    group=Heading.IDENTITY,
)
_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")
registry_options = stacked(home_option, _name_option, _json_option)


@dataclass(frozen=True, slots=True, kw_only=True)
class AddOptions:
    """The options of `cyxnode models add`. Exactly one of `place` (--from), `torch` and `ollama` must be set."""

    model: str = included(click.argument("model"))
    home: Path = included(home_option)
    name: str | None = included(_name_option)
    as_json: bool = included(_json_option)
    place: str | None = _setting(
        None,
        (
            "A Hugging Face repository, a transformers folder, a LoRA adapter's folder, a fine-tuning's run name or a "
            "GGUF file (any one of its shards), served with llama.cpp (extra llama); or the URL of an "
            "OpenAI-compatible server, such as http://127.0.0.1:8000/v1."
        ),
        flag="--from",
        metavar="SOURCE",
        group=Heading.DATA,
    )
    mmproj: str | None = _setting(
        None,
        "Vision projector that lets a GGUF model read images: a file, or OWNER/NAME/FILE.gguf on Hugging Face.",
        metavar="FILE",
        group=Heading.DATA,
    )
    torch: tuple[str, str] | None = _setting(
        None,
        "A job file, and its trained weights or the name of their run. Both are copied into the registry.",
        nargs=2,
        type=click.Path(),
        group=Heading.DATA,
    )
    ollama: tuple[str, str] | None = _setting(
        None, "URL of an Ollama server and the model's name there.", nargs=2, group=Heading.DATA
    )
    price: str = _setting(
        "0",
        (
            "Price in CYX per 1,000 output tokens (input tokens for embedding models). Prompt tokens cost 25 % of "
            "that. 0 derives the price from the throughput, to earn 0.02 CYX per second."
        ),
    )
    quantisation: str = _setting(
        QUANTISATIONS[0],
        "Quantization used when --from converts weights to GGUF.",
        type=click.Choice(QUANTISATIONS),
        group=Heading.DATA,
    )
    context: int | None = _setting(
        None,
        (
            "Context length in tokens (prompt and completion), for --from and --ollama. Without it, verified jobs and "
            "models on Ollama get 4,096, and other chats may get more. A small one allows more concurrent requests."
        ),
        type=int,
        group=Heading.DATA,
    )
    at_once: int | None = _setting(
        None,
        "Maximum concurrent conversations on a model server (default: 8, or 1 with --ollama).",
        flag="--max-concurrency",
        type=click.IntRange(1, CONVERSATIONS_MAX),
    )
    no_try: bool = _setting(False, "Do not load the model to generate test tokens.", flag="--skip-test")
    private: bool = included(click.option("--private", is_flag=True, hidden=True))  # for a gateway's fine-tunes


@click.command(
    "add",
    epilog="--from also takes OWNER/NAME/FILE.gguf and hf.co/OWNER/NAME:TAG. Shards must lie in one folder, under "
    "their original names. A conversion keeps only the text model, so images need a GGUF file and --mmproj. "
    "With --torch, the model maps int64 [1, context] to logits [1, context, 257]: UTF-8 bytes and an end "
    "token.",
)
@options_from(AddOptions, "options")
def add(options: AddOptions) -> None:
    """Add a language model to the local registry as MODEL. Running nodes offer it within seconds."""
    from ...models.record import FINE_TUNE_NAME, check_record, read_registry, remove_record, write_record
    from ...provider.model_text import model_json, price_text, registry_folder, speed_text

    if [options.place, options.torch, options.ollama].count(None) != 2:
        raise LocalError("has no source", field="model", fix="give one of --from, --torch and --ollama")
    if options.torch is not None and options.context is not None:
        raise LocalError("is fixed by the model with --torch", field="context", fix="leave it out")
    if options.mmproj is not None and (options.place is None or is_server(options.place)):
        raise LocalError("applies only to a model that llama.cpp runs", field="mmproj", fix="leave it out")
    price = parse_cyx(options.price, field="price")
    folder = registry_folder(options.home, options.name)
    response_parts = list[str]()
    measurement = dict[str, object]()
    replaced = _private_namesake(folder, options.model)

    async def prepare() -> ModelDraft:
        draft = await _make_draft(options, price, measurement.update)
        if options.at_once is not None:
            draft = replace(draft, record=msgspec.structs.replace(draft.record, at_once=options.at_once))
            check_record(draft.record)
        return draft if options.no_try else await _test_model(draft, options, response_parts.append)

    draft = trio.run(prepare)
    if options.private or FINE_TUNE_NAME.fullmatch(options.model):
        draft = replace(draft, record=msgspec.structs.replace(draft.record, private=options.private))
    # A model has one record, whatever its name, and a gateway must not replace one that the owner has added.
    same_models = (model for model in read_registry([folder])[0] if model.id == model_id(draft.record.manifest))
    registered = next(same_models, None) if options.private else None
    registered = registered or write_record(folder, draft.record, program=draft.program, weights=draft.weights)
    if replaced is not None and replaced.id != registered.id:
        remove_record(replaced)
    if options.as_json:
        click.echo(json.dumps({**model_json(registered), **measurement, "said": "".join(response_parts)}))
        return
    manifest = draft.record.manifest
    click.echo(f"added {options.model}, with the model id {registered.id.hex()}")
    click.echo(f"  {manifest.kind}, {manifest.quantisation}, context {manifest.context_length}")
    if draft.record.extends_context:
        limit = "its server's" if draft.record.server else "as much of the model's own as the device allows"
        click.echo(f"  chats get a longer context: {limit}")
    elif options.context is None and draft.record.server:
        click.echo("  if the server has the memory for a longer context, give --context")
    click.echo(f"  {price_text(draft.record)}")
    if draft.record.at_once > 1:
        click.echo(f"  {draft.record.at_once} concurrent conversations, each with its own contract (--max-concurrency)")
    if not options.no_try:
        click.echo(
            f"  {speed_text(draft.record.tokens_per_s_micro)}; its response to 'Hi': {plain(''.join(response_parts))}"
        )
    click.echo("  your node offers it, without a restart; see it with `cyxnode market models`")
    click.echo(f"  try it with: cyxnode chat --model {options.model}")


def _private_namesake(folder: Path, name: str) -> RegisteredModel | None:
    """Return the private model that a new one of this name replaces. Raises LocalError if a public one has the name."""
    from ...provider.legacy import read_migrated

    namesake = next((model for model in read_migrated([folder])[0] if model.record.manifest.name == name), None)
    if namesake is not None and not namesake.record.is_private:
        fix = "choose another name, or: cyxnode models price, cyxnode models remove"
        raise LocalError(f"{plain(name)} is already registered", field="model", fix=fix)
    return namesake


async def _make_draft(
    options: AddOptions, price: int, on_measurement: Callable[[dict[str, object]], None]
) -> ModelDraft:
    from .....client.requester.run_files import model_or_run, path_or_run
    from ...models.kinds.captured import draft_torch
    from ...models.kinds.llama import draft_gguf
    from ...models.kinds.ollama import draft_ollama
    from ...models.kinds.table import drafter_for

    buyer = options.home / "requester"  # --name is that of a node.
    if options.torch is not None:
        job_file, source = options.torch
        weights = path_or_run(source, "weights", buyer, field="torch")
        from ...export.text_model import captured_text_model

        return draft_torch(options.model, *captured_text_model(Path(job_file), weights), price)
    if options.place is not None and (draft := drafter_for(options.place)):
        return await draft(options.model, options.place, price, context=options.context)
    if options.place is not None:
        place = model_or_run(options.place, buyer, field="from")
        report = partial(click.echo, err=True)
        projector = None if options.mmproj is None else _projector_file(options.mmproj, options.home, report)
        is_default = click.get_current_context().get_parameter_source("quantisation") is ParameterSource.DEFAULT
        model = servable_model(place, options.home / FILES, report, None if is_default else options.quantisation)
        on_measurement(measurement_json(model))
        return draft_gguf(options.model, model.path, price, context=options.context, projector=projector)
    assert options.ollama is not None
    return await draft_ollama(options.model, *options.ollama, price, context=options.context)


def _projector_file(source: str, home: Path, on_progress: Callable[[str], None]) -> Path:
    """Return the local file for --mmproj, downloading it if it is on Hugging Face."""
    path = Path(source).expanduser()
    if path.is_file():
        return path
    if not is_hub_file(source) or path.exists():
        fix = "give a GGUF file, or OWNER/NAME/FILE.gguf on Hugging Face"
        raise LocalError(f"{plain(source)} is not a file", field="mmproj", fix=fix)
    try:
        return gguf_file(source, home / FILES, on_progress)
    except LocalError as error:
        raise LocalError(error.message, field="mmproj", fix=error.fix) from None


async def _test_model(draft: ModelDraft, options: AddOptions, on_text: Callable[[str], None]) -> ModelDraft:
    """Load the model and generate a test response. Returns the draft with the measured throughput."""
    from ...models.adding import try_draft
    from ...models.kinds.table import BACKENDS

    if not is_linux():
        raise needs_linux("running a model")
    from .....executor.sandbox.runner import open_runner
    from .....node.hardware.configured import configured_plan
    from .devices import find_device

    backend = BACKENDS[draft.record.manifest.kind]
    if draft.record.manifest.kind == "gguf":
        device = await find_device(options.home, options.name)
        source = backend.open(None, configured_plan(options.home, options.name).sandbox)
        return await try_draft(draft, source, on_text, device.test_placement())
    async with AsyncExitStack() as stack:
        runner = await stack.enter_async_context(open_runner(warm=0)) if backend.needs_runner else None
        return await try_draft(draft, backend.open(runner, "auto"), on_text)
