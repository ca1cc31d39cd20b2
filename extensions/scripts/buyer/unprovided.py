"""Warns of the imports that nothing provides, and of an environment.yml, which a node does not read.

The buyer does not know a node's packages, nor all that a requirement brings with it. So a module counts as provided if
any file of requirements mentions its name, or if the packages on this machine show that cyxnode or a mentioned package
needs it.
"""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from packaging.utils import canonicalize_name

from ....common.installer import shell_line
from ..sandbox.inside.imports import WELL_KNOWN_PACKAGES
from ..sandbox.inside.lookup import lookup_folders
from .dependencies import dependency_files, requirement_lines
from .place import is_personal
from .preflight import PARENTS_SEARCHED
from .program import Program
from .selection import Selection
from .sources import Source, module_files

MODULES_SHOWN_MAX = 10
_NODE_MODULES = ("torch", "numpy", "cyxnode", "__main__")
_KERNEL_MODULES = ("IPython", "ipykernel")  # of a notebook
_CONDA_FILES = ("environment.yml", "environment.yaml")
_INSTALLS_PACKAGES = re.compile(r"""pip3?["', ]+install\b""")
_INCLUDE = re.compile(r"(?:-r|--requirement)[ =]*(\S+)")
_NAME = re.compile(r"[A-Za-z0-9][\w.-]*")
_AFFIXES = re.compile(r"^(python-?|py-?)|(-?python|-?py|-cpu|-gpu|-binary|-headless)$")


def unprovided_warnings(
    program: Program, arguments: Sequence[str], packages: Sequence[str], sources: Sequence[Source], selection: Selection
) -> Iterator[str]:
    """`packages` are those of --with, and `sources` the program's files."""
    files = dependency_files(program, arguments, selection)
    folders = lookup_folders(program.runs, (*program.words, *arguments), program.start)
    conda_files = [(folder / name).as_posix() for folder in folders for name in _CONDA_FILES]
    if conda_file := next(filter(selection.sizes.__contains__, conda_files), None):
        yield f"{conda_file} is not read, because a job has no conda; name its packages in requirements.txt or --with"
    if _installs_packages(arguments, sources):
        return
    modules = _foreign_imports(program, sources, selection)
    if not modules:
        return
    texts = [*packages, *_declared_lines(files, selection)]
    texts += arguments if program.words == ("uv",) else []  # as in `uv run --with rich`
    texts += re.findall(r"(?m)^#.*", sources[0].code) if program.has_metadata else []
    names = {canonicalize_name(name) for text in texts for name in _NAME.findall(text)}
    if missing := _missing_packages(modules, names):
        shown = dict(sorted(missing.items())[:MODULES_SHOWN_MAX])
        options = shell_line(*(word for module, package in shown.items() for word in ("--with", package or module)))
        assumption = "" if all(shown.values()) else ", which assumes that a package has the name of its module"
        yield (
            f"no requirement provides the import{'s' * (len(shown) > 1)} of {', '.join(shown)}; unless the node or "
            f"another package has {'them' if len(shown) > 1 else 'it'}, add {options}{assumption}"
        )


def _installs_packages(arguments: Sequence[str], sources: Sequence[Source]) -> bool:
    """Return whether the job runs pip itself. A comment or a message in Python code often only advises that."""
    return bool(_INSTALLS_PACKAGES.search(" ".join(arguments))) or any(
        "install" in source.texts and source.texts & {"pip", "pip3", "!pip", "%pip"} for source in sources[:1]
    )


def _foreign_imports(program: Program, sources: Sequence[Source], selection: Selection) -> set[str]:
    """Return the modules that a program is certain to import, and that neither Python, the upload nor every job has."""
    by_path = {source.path: source for source in sources}
    started = list(sources[:1])
    for source in started:
        files = (file for file in source.certain_neighbours if file in by_path)
        started += [by_path[file] for file in dict.fromkeys(files) if by_path[file] not in started]
    # Other checks name the user's own modules that are not sent. A package of that name would be a stranger's.
    folders = {*(source.path.parent for source in started), selection.folder, selection.folder / program.start}
    folders |= {parent for parent in selection.folder.parents[:PARENTS_SEARCHED] if not is_personal(parent)}
    roots = [*folders, *(folder / "src" for folder in folders)]
    names = {name for source in started for name in source.certain_imports}
    modules = {name.partition(".")[0] for name in names if not module_files(name, roots)}
    modules -= {*sys.stdlib_module_names, *_NODE_MODULES}
    if program.runs == "notebook":
        modules -= set(_KERNEL_MODULES)
    elif not program.has_metadata:
        modules -= WELL_KNOWN_PACKAGES.keys()  # A node installs them.
    if modules:  # A script may extend `sys.path`, so its own modules can lie anywhere.
        code_paths = (path for path in selection.sizes if path.endswith((".py", ".so", ".pyx")))
        modules -= {part.partition(".")[0] for path in code_paths for part in path.split("/")}
    return modules


def _declared_lines(paths: Sequence[str], selection: Selection) -> Iterator[str]:
    files = [selection.folder / path for path in paths]
    files += [file.with_name("setup.cfg") for file in files if file.name == "setup.py"]
    for file in files:
        for _, line in requirement_lines(file):
            yield line
            included = (match := _INCLUDE.fullmatch(line)) and Path(os.path.abspath(file.parent / match[1]))
            if included and included not in files and os.path.isfile(included):
                files.append(included)


def _missing_packages(modules: Collection[str], declared_names: Collection[str]) -> dict[str, str]:
    """Return the modules that no package provides, each with its package's name if that is known."""
    short_names = {*declared_names, *(_AFFIXES.sub("", name) for name in declared_names)}
    missing = {
        module: package
        for module in modules
        for package in [WELL_KNOWN_PACKAGES.get(module, "")]
        if short_names.isdisjoint((canonicalize_name(module), _AFFIXES.sub("", package) or "-", package or "-"))
    }
    if not missing:
        return {}
    provided_names = _with_dependencies({"cyxnode", "torch", *declared_names})
    owners = metadata.packages_distributions()
    return {
        module: package or next(iter(owners.get(module, ())), "")
        for module, package in missing.items()
        if provided_names.isdisjoint(map(canonicalize_name, (module, *owners.get(module, ()))))
    }


def _with_dependencies(names: set[str]) -> set[str]:
    """Add what the packages need without extras, as far as they are installed here."""
    pending = list(names)
    for name in pending:
        with suppress(metadata.PackageNotFoundError):
            needs = (_NAME.match(text) for text in metadata.requires(name) or () if "extra ==" not in text)
            new_names = {canonicalize_name(need[0]) for need in needs if need} - names
            names |= new_names
            pending += new_names
    return names
