"""`cyxnode data`: store, inspect and export named datasets."""

from __future__ import annotations

import json
from pathlib import Path

import click

from ...common.text import aligned, plain
from ...prepare.datasets import store
from ...prepare.readers.byte_windows import WINDOW
from ...prepare.readers.load import ReadOptions, pieces
from ..options.settings import home_option
from .look import dataset_entries, dataset_json, first_rows, summary


@click.group()
def data() -> None:
    """Store, inspect and export named datasets."""


json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


@data.command()
@click.argument("source")
@home_option
@click.option(
    "--name", default=None, help="Name under which the dataset is stored (default: the name of the file or folder)."
)
@click.option("--columns", default=None, help="Comma-separated table columns to keep (default: all).")
@click.option("--categorical", default=None, help="Comma-separated columns whose numeric values are class labels.")
@click.option(
    "--size", type=click.IntRange(1, 4_096), default=None, help="Resize all images to this height and width, in pixels."
)
@click.option(
    "--window",
    type=click.IntRange(1, 65_536),
    default=WINDOW,
    show_default=True,
    help="Length of each example cut from a text file, in bytes.",
)
@click.option("--tokenizer", default=None, help="Folder of a transformers tokenizer, for conversations and texts.")
@click.option("--length", type=click.IntRange(1, 65_536), default=None, help="Truncate chats to this number of tokens.")
@json_option
def add(
    source: str,
    home: Path,
    name: str | None,
    columns: str | None,
    categorical: str | None,
    size: int | None,
    window: int,
    tokenizer: str | None,
    length: int | None,
    as_json: bool,
) -> None:
    """Convert SOURCE and add it to the dataset store. SOURCE is a .csv, .parquet, .arrow, .npz, .npy, .txt or .jsonl
    file, a folder of images or from `save_to_disk`, OWNER/NAME on Hugging Face, or `digits`."""
    column_names = _split_names(columns)
    categorical_names = _split_names(categorical)
    reading = ReadOptions(
        column_names,
        categorical=categorical_names or (),
        window=window,
        size=size,
        tokenizer=tokenizer,
        length=length,
        keeps_digits=True,
    )
    dataset_name = name or store.name_for(source)
    dataset = store.keep(home, dataset_name, pieces(source, reading))
    click.echo(
        json.dumps(dataset_json(dataset_name, dataset)) if as_json else f"added {dataset_name}\n{summary(dataset)}"
    )


def _split_names(text: str | None) -> list[str] | None:
    return None if text is None else [name.strip() for name in text.split(",")]


@data.command("ls")
@home_option
@json_option
def list_datasets(home: Path, as_json: bool) -> None:
    """List the stored datasets."""
    entries = dataset_entries(home)
    if as_json:
        for entry in entries:
            click.echo(json.dumps(entry))
    elif not entries:
        click.echo("there are no datasets (cyxnode data add)")
    else:
        headings = ("name", "examples", "MiB", "columns", "from")
        rows = [(entry["name"], *(str(entry.get(key, "")) for key in headings[1:])) for entry in entries]
        click.echo("\n".join(aligned([headings, *rows])))


@data.command()
@click.argument("name")
@home_option
@click.option("--rows", type=click.IntRange(0, 1_000), default=5, show_default=True, help="Examples to show.")
@click.option("--verify", is_flag=True, help="Check the stored data against its hashes.")
@json_option
def show(name: str, home: Path, rows: int, verify: bool, as_json: bool) -> None:
    """Show column statistics and the first examples of the dataset NAME."""
    dataset = store.find(home, name)
    if verify:
        dataset.verify()
    if as_json:
        click.echo(json.dumps(dataset_json(name, dataset)))
        return
    click.echo(summary(dataset))
    if rows:
        click.echo("\n" + "\n".join(aligned(first_rows(dataset, rows))))


@data.command()
@click.argument("name")
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@home_option
@json_option
def get(name: str, file: Path, home: Path, as_json: bool) -> None:
    """Export the dataset NAME to FILE, as .csv, .parquet, .npz or .safetensors."""
    from ...prepare.datasets.export import export

    export(store.find(home, name), file)
    size = file.stat().st_size
    click.echo(json.dumps({"file": str(file), "bytes": size}) if as_json else f"{plain(str(file))}: {size:,} bytes")


@data.command()
@click.argument("name")
@home_option
@json_option
def rm(name: str, home: Path, as_json: bool) -> None:
    """Delete the dataset NAME. Its source files are not touched."""
    store.remove(home, name)
    click.echo(json.dumps({"removed": name}) if as_json else f"removed {name}")
