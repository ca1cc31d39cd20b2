"""Refuses a job whose files or command hold a token, which the node's owner and the job's records would get."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence

from ....common.text import plain
from ....protocol.errors import LocalError, file_errors
from .keys import first_bytes
from .selection import READ_FIX, Selection, exclude_option
from .tokens import HEAD_BYTES, find_in_file, find_in_text, may_hold_token

FILES_SHOWN_MAX = 5
_BATCH_FILES = 64
SECRET_MIN_CHARS = 16  # A shorter secret, such as a user's name, may be an argument by chance.
_ARGUMENT_FIX = (
    "pass it with --secret {0}, and read it from the environment, as in: sh -c 'python train.py --token ${0}'"
)
_PACKAGE_FIX = "write the package into requirements.txt with ${{{0}}} for the token, and add --secret {0}"


def check_command(words: Sequence[str], packages: Sequence[str], secrets: Mapping[str, str]) -> None:
    """Raise LocalError if a command or a package's URL holds a token, or the value of a secret."""
    for texts, field, fix in ((words, "args", _ARGUMENT_FIX), (packages, "packages", _PACKAGE_FIX)):
        line = " ".join(texts)
        name = next((name for name, value in secrets.items() if len(value) >= SECRET_MIN_CHARS and value in line), "")
        if subject := f"the value of {name}" if name else find_in_text(line):
            problem = f"they hold {subject}, which the job's records would keep"
            raise LocalError(problem, field=field, fix=fix.format(name or "TOKEN"))


def check_files(selection: Selection) -> None:
    """Raise LocalError if an uploaded file holds a token, unless --include has named that very file."""
    findings = dict[str, str]()
    for path in sorted(_paths_to_search(selection)):
        file = selection.folder / path
        with file_errors(plain(str(file)), field="folder", fix=READ_FIX):
            finding = find_in_file(file)
        if finding is not None and os.path.realpath(file) not in selection.included_files:
            findings[path] = f"line {finding[0]} of {path} holds {finding[1]}"
        if len(findings) > FILES_SHOWN_MAX:
            break
    if findings:
        more = "; further files hold one too" if len(findings) > FILES_SHOWN_MAX else ""
        path = next(iter(findings))
        fix = (
            f"remove it and pass it with --secret, leave the file out with {exclude_option(path)}, "
            f"or let the node's owner read it with {selection.include_option(path)}"
        )
        message = "; ".join(list(findings.values())[:FILES_SHOWN_MAX]) + more
        raise LocalError(plain(message), field="folder", fix=plain(fix))


def _paths_to_search(selection: Selection) -> Iterator[str]:
    """Yield the large files, and the small ones of each batch that one search of all its files does not clear."""
    yield from (path for path, size in selection.sizes.items() if size >= HEAD_BYTES)
    small_paths = [path for path, size in selection.sizes.items() if size < HEAD_BYTES]
    folder = os.fspath(selection.folder)
    for start in range(0, len(small_paths), _BATCH_FILES):
        paths = small_paths[start : start + _BATCH_FILES]
        try:
            contents = [first_bytes(f"{folder}/{path}", HEAD_BYTES) for path in paths]
        except OSError:  # The search of that file reports it.
            yield from paths
        else:
            if list(map(len, contents)) != [selection.sizes[path] for path in paths] or may_hold_token(contents):
                yield from paths
