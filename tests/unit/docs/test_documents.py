"""Checks the documents' links, file names, identifiers, command lines and generated sections."""

from __future__ import annotations

import importlib
import json
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import click
import pytest
from click.testing import CliRunner

from cyxnode.cli.help import option_groups
from cyxnode.cli.main import cli

ROOT = Path(__file__).resolve().parents[3]
SCRIPTS = ROOT / "scripts"
PAGES = sorted((ROOT / "docs").rglob("*.md"))
DOCUMENTS = [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "CONTRIBUTING.md", *PAGES]
FOLDERS = (
    "common|prepare|node|protocol|scheduler|p2p|executor|ledger|bootstrap|client|extensions|gateway|cli|simulation|"
    "scripts|benchmarks|examples|tests|docs|packaging|web/src"
)


def _names(paths: list[Path]) -> list[str]:
    return [str(path.relative_to(ROOT)) for path in paths]


@pytest.fixture(scope="module")
def writer() -> Iterator[ModuleType]:
    sys.path.insert(0, str(SCRIPTS))
    try:
        yield importlib.import_module("write_docs")
    finally:
        sys.path.remove(str(SCRIPTS))


@pytest.mark.slow
@pytest.mark.parametrize("path", DOCUMENTS, ids=_names(DOCUMENTS))
def test_generated_sections_are_up_to_date(writer: ModuleType, path: Path) -> None:
    text = path.read_text()
    assert writer.rewritten(text) == text, "run: python scripts/write_docs.py"


def test_every_generated_section_appears_in_a_document(writer: ModuleType) -> None:
    text = "".join(path.read_text() for path in DOCUMENTS)
    assert set(re.findall(r"<!-- generated: ([a-z ]+) -->", text)) == set(writer.WRITERS)


@pytest.mark.slow
def test_the_python_reference_has_every_default_and_describes_every_parameter(writer: ModuleType) -> None:
    from cyxnode.client.training.train import TrainOptions
    from cyxnode.prepare.jobs.aliases import TrainerNames
    from cyxnode.scheduler.buyer.terms import TERMS

    reference = importlib.import_module("api_reference").api_reference()
    signatures = re.findall(r"^(?:- )?`\w+\((.*?)\)`", reference.partition("### Returned types")[0], re.MULTILINE)
    assert not [one for one in signatures if "..." in one or "<" in one]
    names = {name for one in signatures for name in re.findall(r"(?:^|, )([a-z_]+)(?=[,=]|$)", one)}
    names |= (
        TrainOptions.__annotations__.keys()
        - TrainerNames.__annotations__.keys()
        - {one.former for one in TERMS.values()}
    )
    pages = "".join(
        (ROOT / "docs" / f"{page}.md").read_text()
        for page in ("reference/python", "reference/training", "reference/settings")
    )
    described = re.findall(r"`(\w+)`", "".join(re.findall(r"^\| (`[^|]*) \|", pages, re.MULTILINE)))
    assert {"rank", "after", "gpus"} <= names
    assert not sorted(names - set(described))


def _slug(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


@pytest.mark.parametrize("path", DOCUMENTS, ids=_names(DOCUMENTS))
def test_relative_links_resolve(path: Path) -> None:
    text = path.read_text()
    for target in re.findall(r"\]\(([^)\s]+)\)", text) + re.findall(r'\bsrc(?:set)?="([^"]+)"', text):
        if re.match(r"[a-z]+:", target):
            continue
        name, _, anchor = target.partition("#")
        found = (path.parent / name).resolve() if name else path
        assert found.exists(), f"{target} does not exist"
        if anchor and found.suffix == ".md":
            headings = {_slug(heading) for heading in re.findall(r"^#+ (.+)$", found.read_text(), re.MULTILINE)}
            assert anchor in headings, f"{target}: no such heading"


@pytest.fixture(scope="module")
def module_paths() -> list[str]:
    modules = [*ROOT.glob("*.py"), *(module for name in FOLDERS.split("|") for module in (ROOT / name).rglob("*.py"))]
    return [f"/{module.relative_to(ROOT)}" for module in modules]


@pytest.mark.parametrize("path", DOCUMENTS, ids=_names(DOCUMENTS))
def test_modules_that_a_page_names_by_a_partial_path_exist(path: Path, module_paths: list[str]) -> None:
    for name in re.findall(r"`([\w/]+\.py)`", path.read_text()):
        if name == "setup.py":  # a user's
            continue
        assert any(module.endswith(f"/{name}") for module in module_paths), f"{name} does not exist"


@pytest.mark.parametrize("path", DOCUMENTS, ids=_names(DOCUMENTS))
def test_cited_files_and_identifiers_exist(path: Path) -> None:
    text = path.read_text()
    for name in re.findall(rf"`((?:{FOLDERS})/[\w./-]+\.\w+)`", text):
        assert (ROOT / name).exists(), f"{name} does not exist"
    for name, inner in re.findall(rf"`((?:{FOLDERS})/[\w./-]+\.py)` `([\w.]+)`", text):
        source = (ROOT / name).read_text()
        for part in inner.split("."):
            defined = re.search(rf"^\s*(?:async def|def|class) {part}\b|^\s*{part}\b[^\n(]*=", source, re.MULTILINE)
            assert defined, f"{name} does not define {part}"


def test_documents_and_sections_that_the_code_names_exist() -> None:
    for path in [path for folder in FOLDERS.split("|") for path in (ROOT / folder).rglob("*.py")]:
        references = re.findall(r"\b(docs/(?:adr/\d{4}|[\w/-]+\.md))(?:, ([\w ]+)\))?", path.read_text())
        for name, section in references:
            found = list(ROOT.glob(f"{name}*"))
            assert found, f"{path.relative_to(ROOT)}: {name} does not exist"
            title = re.search(rf"^#.*{section}$|\*\*{section}\.", found[0].read_text(), re.MULTILINE)
            assert title, f"{path.relative_to(ROOT)}: {name} has no section {section}"


def _command_lines() -> list[str]:
    lines = []
    for path in DOCUMENTS:
        for block in re.findall(r"```sh\n(.*?)```", path.read_text().replace("\\\n", ""), re.DOTALL):
            lines += [line.strip() for line in block.splitlines() if line.strip().startswith("cyxnode ")]
    return lines


@pytest.mark.parametrize("line", _command_lines())
def test_command_lines_parse(line: str, request: pytest.FixtureRequest) -> None:
    """Click accepts each documented command with its options and arguments."""
    words = shlex.split(line, comments=True)[1:]
    if "--ray" in words:
        request.getfixturevalue("ray_package")
    cli.make_context("cyxnode", [*words])
    while words[0].startswith("--log-"):
        words = words[2:]
    found: click.Command = cli
    while isinstance(found, click.Group):
        if found.invoke_without_command and (not words or words[0].startswith("-")):
            break
        inner = found.get_command(click.Context(found), words[0])
        assert inner is not None, f"no command {words[0]!r}"
        found = inner
        words = words[1:]
    found.make_context(line, words)


def test_the_readme_is_short_and_names_the_make_targets() -> None:
    readme = (ROOT / "README.md").read_text()
    assert len(readme.splitlines()) <= 100
    assert "make demo" in readme
    assert "make test" in readme


def test_the_first_days_files_have_about_the_stated_lines() -> None:
    """A count may be a fifth off, and the total a tenth, so that small edits do not outdate the page."""
    page = (ROOT / "docs/internals/architecture.md").read_text()
    stated_lines = dict(re.findall(r"^\| \[`([^`]+)`\]\S+ \| (\d+) \|", page, re.MULTILINE))
    real_lines = {name: len((ROOT / name).read_text().splitlines()) for name in stated_lines}
    assert {name: int(count) for name, count in stated_lines.items()} == pytest.approx(real_lines, rel=0.2)
    [(file_count, total)] = re.findall(r"These (\d+) files have about ([\d,]+) lines", page)
    assert int(file_count) == len(real_lines)
    assert int(total.replace(",", "")) == pytest.approx(sum(real_lines.values()), rel=0.1)


def test_the_picture_of_the_demo_is_drawn_from_the_recorded_run(writer: ModuleType) -> None:
    drawer = importlib.import_module("draw_demo")
    run = json.loads(drawer.RECORDED.read_text())
    for scheme in drawer.SCHEMES:
        picture = drawer.PICTURES / f"demo-{scheme}.svg"
        assert picture.read_text() == drawer.draw(run, scheme), "run: python scripts/draw_demo.py"


def test_the_reference_names_every_exit_code(writer: ModuleType) -> None:
    cli_reference = importlib.import_module("cli_reference")
    reference = (ROOT / "docs/reference/cli.md").read_text()
    used = {int(code) for code in re.findall(r"exit_code = (\d+)", (ROOT / "protocol" / "errors.py").read_text())}
    assert used <= {code for code, _ in cli_reference.EXIT_CODES}
    assert all(f"| {code} | " in reference for code in used)


def test_every_command_has_a_row_in_the_reference(writer: ModuleType) -> None:
    reference = (ROOT / "docs/reference/cli.md").read_text()
    subcommands = dict(re.findall(r"^\| `([a-z]+)` \| .+\. \| (.*) \|$", reference, re.MULTILINE))
    for path, _ in importlib.import_module("cli_reference").commands():
        name, _, subcommand = path.removeprefix("cyxnode ").partition(" ")
        assert name in subcommands, path
        assert not subcommand or f"`{subcommand}`" in subcommands[name], path


def test_the_help_of_every_command_has_its_options_and_details(writer: ModuleType) -> None:
    """The reference is only an index, and sends its readers to `--help`."""
    for path, command in importlib.import_module("cli_reference").commands():
        shown = _words(CliRunner().invoke(cli, [*path.split()[1:], "--help"], terminal_width=10_000).output)
        for options in option_groups(command, click.Context(command), path.removeprefix("cyxnode ")).values():
            for option in options:
                assert max(option.opts, key=len) in shown, path
                assert _words(option.help or "") in shown, path
        assert _words(command.epilog or "") in shown, path


def _words(text):
    return " ".join(text.replace("`", "").split())


def _listed_pages(index):
    """The pages that an index links, and those of the indexes in its subfolders."""
    pages = {(index.parent / name).resolve() for name in re.findall(r"\]\(([^)#]+\.md)", index.read_text())}
    inner = [page for page in pages if page.name == "README.md" and index.parent in page.parent.parents]
    return pages.union(*map(_listed_pages, inner))


def test_the_table_of_contents_links_every_page():
    contents = ROOT / "docs/README.md"
    assert "(docs/README.md)" in (ROOT / "README.md").read_text()
    assert set(PAGES) - _listed_pages(contents) == {contents}
