"""Finds the mistakes that would end a job on its worker. It refuses those that are certain, and warns of the others."""

from __future__ import annotations

import os
import posixpath
import re
import sys
from collections.abc import Iterator, Sequence
from importlib.machinery import PathFinder
from itertools import pairwise
from pathlib import Path

from ....common.installer import shell_line
from ....common.text import plain
from ....protocol.errors import LocalError
from .entry_point import EntryPoint
from .place import current_folder, is_personal
from .selection import HOMES, IGNORED, RESULTS, SECRETS, TOOLS, UNNAMED, Selection, exclude_option
from .sources import Source, argument_values, imported_names, module_files

WARNINGS_MAX = 5  # of each kind
PARENTS_SEARCHED = 3  # folders above the upload in which an imported module is looked for
_JOB_FOLDERS = re.compile(r"/(job|content)/")
# No content tells a script's input from what an earlier run has written, so the name of the option decides.
_OUTPUT_OPTION = re.compile(
    r"(?i)(?!.*(?<![a-z])(input|load|resume|from)(?![a-z])).*(?<![a-z])"
    r"((o|out|outputs?|save|logs?|logging|logger|cache|dest|destination|export|write)(dir|path|file|folder|name)?"
    r"|(results?|report|work)[-_.]?(dir|path|file|folder|to))(?![a-z])"
)
_PLACEHOLDER = re.compile(r"(?i)\..*|readme.*")  # Such files keep a folder in git while its content is ignored.
_TRACKERS = ("wandb", "tensorboard")  # As arguments they name a tracker, and not the folder of its logs.
_GENERATED_MODULES = ("_version.py", "version.py", "__version__.py")  # Installing the project writes them.
# Lines that Python 3.11 rejects and a later one may accept.
_NEWER_SYNTAX = re.compile(
    r"""(?i:\b(r?[ft]|[ft]r))["']|\b(def|class)\s+\w+\s*\[|\btype\s+\w+\s*[=\[]|\bexcept\b.*,|\blazy\s|[\[({]\s*\*"""
)


def check_program(entry: EntryPoint | None, sources: Sequence[Source], selection: Selection) -> Iterator[str]:
    """Yield warnings of a program's code. Raises LocalError if it cannot start."""
    if entry is None:
        return
    _check_code_is_sent(entry, sources, selection)
    yield from _check_module(entry, selection) if entry.kind == "module" else _check_file(entry, selection)
    uploaded = [source for source in sources if _relative(source.path, selection) in selection.sizes]
    for source in uploaded:
        is_started = source is sources[0] and entry.kind in ("python", "module") and entry.is_certain
        yield from _check_syntax(source, _relative(source.path, selection), is_started=is_started)
    if uploaded and uploaded[0] is sources[0] and entry.kind == "python":
        yield from _check_relative_import(entry, sources[0], selection)
    yield from list(_missing_modules(uploaded, selection))[:WARNINGS_MAX]


def input_values(arguments: Sequence[str]) -> list[str]:
    """Return the parts of a command line that may be paths, except for those of options such as --output_dir."""
    values = []
    for previous, word in pairwise(["", *arguments]):
        for value in argument_values([word]):
            is_option = previous.startswith("-") and "=" not in previous
            option = word.partition("=")[0] if value != word else previous if is_option else ""
            if not _OUTPUT_OPTION.match(option):
                values.append(value)
    return list(dict.fromkeys(values))


def check_inputs(arguments: Sequence[str], selection: Selection, start: str) -> None:
    """Raise LocalError if an argument names content that exists here and not in the upload, unless it is excluded."""
    for value in input_values(arguments):
        path = Path(os.path.abspath(selection.folder / start / os.path.expanduser(value)))
        relative_path = _relative(path, selection)
        is_folder = os.path.isdir(path)
        if relative_path and selection.excluded.match_file(relative_path + "/" * is_folder):
            continue
        problem = f"the script will not find its argument {value}"
        if is_folder and (value in _TRACKERS or not _has_content(path)):
            continue
        if is_folder and relative_path and not os.path.isabs(os.path.expanduser(value)):
            if _is_left_out_folder(relative_path, selection):
                raise not_sent_error(problem, relative_path, selection, "args")
        elif fix := _why_missing(value, selection.folder / start, selection):
            if relative_path and os.path.exists(path) and not selection.has(relative_path):
                raise not_sent_error(problem, relative_path, selection, "args", fix)
            if is_folder and not relative_path:
                fix += "; or, if the script only writes to it, name a new folder"
            raise LocalError(plain(problem), field="args", fix=plain(fix))


def not_sent_error(problem: str, path: str, selection: Selection, field: str, fix: str = "") -> LocalError:
    """Return the error for a path that the job seems to need, and that is neither uploaded nor excluded."""
    fix = f"{fix or _left_out_text(path, selection)}; or, if the script does not need it, add {exclude_option(path)}"
    return LocalError(plain(problem), field=field, fix=plain(fix))


def _has_content(folder: Path) -> bool:
    return any(not _PLACEHOLDER.fullmatch(name) for _, _, names in os.walk(folder) for name in names)


def _is_left_out_folder(path: str, selection: Selection) -> bool:
    """Return whether a folder's content is ignored, personal or a result, and at most placeholders of it are sent."""
    if any(lent_path.startswith(f"{path}/") for lent_path in selection.lent_paths):
        return False
    sent_names = (posixpath.basename(other) for other in selection.sizes if other.startswith(f"{path}/"))
    return all(map(_PLACEHOLDER.fullmatch, sent_names)) and any(
        reason in (IGNORED, RESULTS, UNNAMED) and (f"{other}/".startswith(f"{path}/") or path.startswith(f"{other}/"))
        for other, reason in selection.left_out.items()
    )


def missing_files(sources: Sequence[Source], arguments: Sequence[str], selection: Selection, start: str) -> list[str]:
    """Warn of the script's strings that are paths here and not in the upload. The script may also write them."""
    values = set(argument_values(arguments))
    start_folder = selection.folder / start
    texts = sorted(text for source in sources[:1] for text in source.texts if re.search(r"\w[./]\w|^\.\./\w", text))
    return [
        f"if the script reads {text}, it will not find it: {cause}"
        for text in texts
        if text not in values and (cause := _why_missing(text, start_folder, selection))
    ][:WARNINGS_MAX]


def _why_missing(text: str, start_folder: Path, selection: Selection) -> str:
    """Say why a path that exists on this machine is not in the job, or return an empty string."""
    path = Path(os.path.abspath(start_folder / os.path.expanduser(text)))
    relative_path = _relative(path, selection)
    if os.path.isabs(text) or text.startswith("~"):
        if not os.path.exists(path) or re.match(r"/(dev|proc|sys|usr|bin|etc|content|job|cache)\b|(/tmp|~)?/*$", text):
            return ""
        return _write_it_as(path, start_folder) if relative_path else "it is outside the upload; copy it there"
    if not os.path.exists(path):
        if not os.path.isfile(text) or start_folder != selection.folder:
            return ""
        path = Path(os.path.abspath(text))  # The command was typed outside the upload.
        fix = _write_it_as(path, start_folder) if _relative(path, selection) else _send_outside(path, selection)
        return f"the job starts in a copy of {selection.folder}; {fix}"
    if not relative_path:
        return f"it is outside the upload; {_send_outside(path, selection)}"
    if selection.has(relative_path):
        return "the worker runs Linux, so write it with /" if os.sep == "\\" and "\\" in text else ""
    return _left_out_text(relative_path, selection)


def _write_it_as(path: Path, start_folder: Path) -> str:
    return f"write it as {shell_line(Path(os.path.relpath(path, start_folder)).as_posix())}"


def _send_outside(path: Path, selection: Selection) -> str:
    """Say how to send a path that lies outside the upload."""
    parent = next((parent for parent in selection.folder.parents if path.is_relative_to(parent)), None)
    if parent is None or is_personal(parent):
        return "copy it there"
    return f"copy it there, or add {shell_line('--folder', str(parent))}"


def _left_out_reason(path: str, selection: Selection) -> str:
    parts = (part.as_posix() for part in (Path(path), *Path(path).parents))
    return next((selection.left_out[part] for part in parts if part in selection.left_out), "")


def _left_out_text(path: str, selection: Selection) -> str:
    reason = _left_out_reason(path, selection)
    if reason == HOMES:
        return "it lies in a cyxnode home"
    if reason in (SECRETS, TOOLS) and os.path.basename(path).startswith("."):
        return f"it is not sent ({reason})"
    if reason or os.path.isdir(selection.folder / path):
        return f"it is not sent{f' ({reason})' if reason else ''}; add {selection.include_option(path)}"
    return "Linux needs the name's exact spelling, with its case and accents"


def _check_code_is_sent(entry: EntryPoint, sources: Sequence[Source], selection: Selection) -> None:
    """Raise LocalError if the program imports a file of its folder that is neither uploaded nor excluded."""
    files = [source.path for source in sources[:1] if entry.kind == "module"]
    files += [
        file for source in sources if _relative(source.path, selection) in selection.sizes for file in source.neighbours
    ]
    for file in files:
        path = _relative(file, selection)
        is_needed = path.endswith(".py") and file.name not in _GENERATED_MODULES
        # Where names ignore case, `from models import ResNet` finds resnet.py, by a path that nothing has left out.
        is_left_out = path not in selection.sizes and _left_out_reason(path, selection)
        if is_needed and is_left_out and not selection.excluded.match_file(path):
            raise not_sent_error(f"the script will not find its module {path}", path, selection, "script")


def _check_file(entry: EntryPoint, selection: Selection) -> Iterator[str]:
    if _JOB_FOLDERS.match(entry.name) or "://" in entry.name:
        return
    cause = _why_missing(entry.name, selection.folder / entry.start, selection)
    if os.path.isabs(entry.name):  # The worker may have the same path.
        if cause:
            yield f"the job may not find {entry.name}: {cause}"
    elif not selection.has(entry.path):
        problem = f"{entry.name} is not among the uploaded files"
        fix = cause or f"give its path relative to {selection.folder / entry.start}"
        if not cause and selection.has(posixpath.normpath(entry.name)):
            fix = _write_it_as(selection.folder / entry.name, selection.folder / entry.start)
        if entry.is_certain:
            raise LocalError(plain(problem), field="script", fix=plain(fix))
        yield f"{problem}: {fix}"


def _check_module(entry: EntryPoint, selection: Selection) -> Iterator[str]:
    package = entry.name.partition(".")[0]
    stem = posixpath.join(entry.start, entry.name.replace(".", "/"))
    package_path = posixpath.join(entry.start, package)
    if "/" in entry.name or (entry.name.endswith(".py") and entry.path in selection.sizes):
        name = entry.name.removesuffix(".py").replace("/", ".")
        raise LocalError(plain(f"{entry.name} is a path, and no module"), field="script", fix=plain(f"write -m {name}"))
    if any(path.startswith((f"{stem}.", f"{stem}/", f"src/{stem}.", f"src/{stem}/")) for path in selection.sizes):
        return
    local_path = next((path for path in (f"{stem}.py", stem) if os.path.exists(selection.folder / path)), "")
    problem = f"the module {entry.name} is not among the uploaded files"
    fix = _left_out_text(local_path, selection) if local_path else "check its name"
    if (
        f"{package_path}/__init__.py" in selection.sizes
        and entry.is_certain
        and not _extends_path(package_path, selection)
    ):
        raise LocalError(plain(problem), field="script", fix=plain(fix))
    if local_path or selection.has(package_path):
        yield f"{problem}: {fix}"
    elif package not in sys.stdlib_module_names and PathFinder.find_spec(package) is None:
        yield f"{problem}, nor installed here, so one of the job's packages must have it"


def _extends_path(package: str, selection: Selection) -> bool:
    """Return whether a package may find modules that are not in its folder."""
    try:
        code = (selection.folder / package / "__init__.py").read_bytes()
    except OSError:
        return True
    return bool(re.search(rb"__path__|meta_path|declare_namespace|sys\.modules", code))


def _check_syntax(source: Source, path: str, *, is_started: bool) -> Iterator[str]:
    if (error := source.syntax_error) is None:
        return
    problem = f"{path}, line {error.lineno or 1}: {error.msg}"
    first_line = error.lineno or 1
    lines = source.code.split("\n")[first_line - 1 : max(first_line, error.end_lineno or 0)] or [error.text or ""]
    if "f-string" in error.msg or _NEWER_SYNTAX.search("\n".join(lines)):
        yield f"{problem}; the worker's Python must be newer than {sys.version_info[0]}.{sys.version_info[1]} to run it"
    elif is_started:
        raise LocalError(plain(problem), field="script", fix="correct the syntax error")
    else:
        yield f"a syntax error in {problem}"


def _check_relative_import(entry: EntryPoint, source: Source, selection: Selection) -> Iterator[str]:
    if not source.relative_import_line or re.search(r"__package__|__spec__", source.code):
        return
    top_package = source.path.parent
    while os.path.isfile(top_package.parent / "__init__.py") and top_package != top_package.parent:
        top_package = top_package.parent
    module = ".".join(source.path.with_suffix("").relative_to(top_package.parent).parts)
    path = _relative(source.path, selection)
    problem = f"line {source.relative_import_line} of {path} is a relative import, which fails in a script"
    command = shell_line("cyxnode", "submit", "script", "--", "python", "-m", module)
    if top_package.parent != current_folder():
        command = f"{shell_line('cd', str(top_package.parent))} && {command}"
    fix = f"run it as a module: {command}"
    if entry.is_certain:
        raise LocalError(plain(problem), field="script", fix=plain(fix))
    yield f"{problem}; {fix}"


def _missing_modules(sources: Sequence[Source], selection: Selection) -> Iterator[str]:
    roots = [*{source.path.parent for source in sources}, selection.folder, selection.folder / "src"]
    parents = [parent for parent in selection.folder.parents[:PARENTS_SEARCHED] if not is_personal(parent)]
    found = dict[str, Path]()
    for name in imported_names(sources):
        for parent in () if module_files(name, roots) else parents:
            if module_files(name, [parent, parent / "src"]):
                found.setdefault(name.partition(".")[0], parent)
    for package, parent in found.items():
        option = shell_line("--folder", str(parent))
        yield f"the script imports {package}, which lies outside the upload; {option} sends it"


def _relative(path: Path, selection: Selection) -> str:
    """Return a path as the upload has it, or an empty string if it is outside the folder."""
    is_inside = path.is_relative_to(selection.folder)
    return posixpath.normpath(path.relative_to(selection.folder).as_posix()) if is_inside else ""
