"""`cyxnode export`: merges a LoRA adapter into a model for transformers, vLLM, llama.cpp or Ollama."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Literal

import click

from ....cli.options.settings import buyer_options
from ....cli.submit.startup import importing
from ....common.library_imports import import_transformers, let_idle_threads_sleep, without_unused_libraries
from ....common.screen import showing_phases
from ....common.text import plain
from ....protocol.errors import LocalError
from ..export import export as exporting

DETAILS = """
A merged folder keeps the base model's file and tensor names, so transformers 4 and Ollama read it if they read the
base. Subfolders are left out, and .bin weights become safetensors. A GGUF file holds only the text model; with
LongRoPE, a context above the model's original one changes short prompts too.
"""


@click.command(epilog=DETAILS)
@click.argument("source", metavar="ADAPTER", type=click.Path())
@click.option(
    "--format",
    "kind",
    type=click.Choice(exporting.FORMATS),
    default=exporting.FORMATS[0],
    show_default=True,
    help="A transformers folder, or a GGUF file with a Modelfile for Ollama beside it.",
)
@click.option("--output", type=click.Path(path_type=Path), help="New folder, or new file that ends in .gguf.")
@click.option(
    "--quantize",
    type=click.Choice(exporting.GGUF_TYPES, case_sensitive=False),
    help=f"Type of the weights in a GGUF file.  [default: {exporting.GGUF_TYPES[0]}]",
)
@click.option(
    "--dtype",
    type=click.Choice(exporting.DTYPES),
    help="Type of the weights in a merged folder.  [default: that of the base model]",
)
@click.option("--base", metavar="MODEL", help="Repository or folder of the base model, if not the adapter's own.")
@click.option(
    "--push",
    metavar="REPOSITORY",
    help="Instead of merging, upload the adapter to Hugging Face with a model card and its receipt.",
)
@click.option("--public", is_flag=True, help="Let --push create or write to a public repository.")
@buyer_options
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def export(
    source: str,
    kind: Literal["merged", "gguf"],
    output: Path | None,
    quantize: str | None,
    dtype: str | None,
    base: str | None,
    push: str | None,
    public: bool,
    identity: Path,
    as_json: bool,
) -> None:
    """Merge a LoRA adapter into its base model. ADAPTER is a folder, or a fine-tuning's run name or id. This runs on
    your machine, downloads the base model's weights, and never overwrites a file."""
    from ....client.requester.run_files import path_or_run

    adapter = path_or_run(source, "adapter", identity, field="adapter")
    if push is not None:
        if output or quantize or dtype or kind != "merged":
            fix = "leave out --output, --format, --quantize and --dtype"
            raise LocalError("uploads the adapter without merging it", field="push", fix=fix)
        from ....client.training.hub_push import push_to_hub

        url = push_to_hub(adapter, push, public=public, base=base)
        click.echo(json.dumps({"url": url}) if as_json else f"pushed to {plain(url)}")
        return
    if public:
        raise LocalError("is only for --push", field="public", fix="add --push REPOSITORY, or leave it out")
    if output is None:
        raise LocalError("is missing", field="output", fix="give --output PATH, or --push REPOSITORY")
    exporting.check_options(output.expanduser(), kind, quantize, dtype)
    with showing_phases(), _libraries_for(adapter.expanduser()):
        model = exporting.export(adapter, output, format=kind, quantize=quantize, dtype=dtype, base=base)
    if as_json:
        files = {"path": str(model.path), "modelfile": model.modelfile and str(model.modelfile)}
        click.echo(json.dumps(files | {"ollama_command": model.ollama_command} | exporting.measurement_json(model)))
        return
    for note in model.notes:
        click.echo(f"note: {plain(note)}", err=True)
    click.echo(f"wrote {model.path}" + (f" and {model.modelfile}" if model.modelfile else ""))
    click.echo(exporting.measurement_text(model))
    if model.ollama_command:
        click.echo(f"add it to Ollama with: {model.ollama_command}")


@contextmanager
def _libraries_for(adapter: Path) -> Iterator[None]:
    """Import what merging needs, with the settings that only the command's own process may choose."""
    from ....prepare.finetuning.saved_adapter import SavedAdapter

    let_idle_threads_sleep()
    if "torch" not in sys.modules:  # Without huge pages, allocating a merged layer takes longer than computing it.
        os.environ.setdefault("THP_MEM_ALLOC_ENABLE", "1")
    with ExitStack() as stack:
        if SavedAdapter(adapter).peft_settings.get("init_lora_weights") != "loftq":  # It needs SciPy and bitsandbytes.
            stack.enter_context(without_unused_libraries())
        with importing("PyTorch and transformers"):
            import_transformers()
            from ..export import formats  # noqa: F401 -- `export` would import it while the collector runs
        yield
