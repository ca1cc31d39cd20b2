"""Checks the settings of a form, and writes them as a command that names the user's files instead of uploads."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ....prepare.readers.data_file import data_suffix, split_options
from ....prepare.spec import JobSpec
from ....prepare.spec.command import command_of, in_home
from ....protocol.errors import LocalError
from ...runs.serving import spec_of_run
from ...runs.sources import MODEL_SETTINGS, check_sources, check_spec, upload_suffix
from ...runs.stored import KeyRuns
from ..wording import without_flags
from .objects import (
    CommandDownload,
    RunCommand,
    SettingError,
)

_ERRORS_MAX = 64


def setting_error(error: LocalError) -> SettingError:
    return SettingError(field=error.field, message=error.message, fix=without_flags(error.fix))


def setting_errors(body: Mapping[str, Any], runs: KeyRuns) -> list[LocalError]:
    """Return the error of each setting in a form, which may be incomplete. No model or data is read."""
    settings = dict(body)
    errors = list[LocalError]()
    while len(errors) < _ERRORS_MAX:
        try:
            spec = spec_of_run(settings)
            spec.terms()
            check_sources(spec, runs)
        except LocalError as error:
            errors.append(error)
            if settings.pop(error.field, None) is not None:
                continue
        break
    return errors


def run_command(spec: JobSpec, runs: KeyRuns) -> RunCommand:
    """Return the command for a spec, the texts that it reads, and the key's files that it needs. Raises LocalError."""
    settings = spec.given()
    downloads = dict[str, CommandDownload]()
    for name, file in check_spec(spec, runs).items():
        is_adapter = name in MODEL_SETTINGS
        path = re.sub(r"[\x00-\x1f/\\:]|^[-~]", "_", file.filename)
        if is_adapter:
            path = path.removesuffix(".zip")
        elif (suffix := upload_suffix(file, runs.files, spec)) != data_suffix(path) and not path.endswith(suffix):
            path += suffix
        if path in command_of(spec).files or path.lower() in map(str.lower, downloads):
            path = f"{name}-{path}"
        settings[name] = f"./{path}" if is_adapter else path + split_options(settings[name])[1]
        downloads[path] = CommandDownload(id=file.id, path=path, is_archive=is_adapter)
    command = command_of(type(spec)(**settings))
    return RunCommand(
        line=in_home(command.line, runs.command_home), files=command.files, downloads=list(downloads.values())
    )
