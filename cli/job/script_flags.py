"""The arguments of `job rerun` that apply only to a script."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Any

import click

from ...common.options import Command, Heading, option, stacked
from ...protocol.errors import LocalError
from ..options.settings import bundled


@dataclass(frozen=True, slots=True)
class ScriptFlags:
    """The arguments of `job rerun` that apply only to a script."""

    words: tuple[str, ...]
    continues: bool
    upgrade: bool
    packages: tuple[str, ...]
    env: tuple[str, ...]
    secrets: tuple[str, ...]
    include: tuple[str, ...]
    exclude: tuple[str, ...]
    lent: tuple[str, ...]
    timeout: str | None
    restart: bool | None
    vram: str | None
    yes: bool

    def refuse(self) -> None:
        """Raise LocalError if one of them was given."""
        flags = {"continues": "continue", "packages": "with", "secrets": "secret", "words": "args"}
        for name in (field.name for field in fields(self)):
            if getattr(self, name) or (name == "restart" and self.restart is not None):
                fix = "leave it out; the flags of `finetune` and `submit train` change a training"
                raise LocalError("applies only to script jobs", field=flags.get(name, name), fix=fix)


def script_flags(command: Command) -> Command:
    """Add the flags for a script, and pass them as `script_flags: ScriptFlags`."""

    def flag(*names: str, text: str, **attributes: Any) -> Any:
        return option(*names, help=f"For a script: {text}", group=Heading.JOB, **attributes)

    return stacked(
        click.argument("words", nargs=-1, metavar="[-- ARGS...]"),
        flag(
            "--continue", "continues", is_flag=True, text="start on the same node, with the files that it has written."
        ),
        flag("--upgrade", is_flag=True, text="resolve the packages again, instead of using the recorded versions."),
        flag("--with", "packages", multiple=True, metavar="PACKAGE", text="also install this package."),
        flag("--env", "-e", multiple=True, metavar="NAME[=VALUE]", text="set or change a variable."),
        flag("--secret", "-s", "secrets", multiple=True, metavar="NAME[=VALUE]", text="give a secret."),
        flag("--include", multiple=True, metavar="PATH", text="also upload this ignored path."),
        flag("--exclude", multiple=True, metavar="PATTERN", text="do not upload what matches this pattern."),
        flag("--lent", multiple=True, metavar="NAME[=PATH]", text="also read this folder that a node lends."),
        flag("--timeout", metavar="DURATION", text="a new time limit."),
        flag("--restart/--no-restart", default=None, text="start it again after a pause, a crash or a reboot."),
        flag("--vram", metavar="SIZE", text="require a GPU with this much memory."),
        flag("--yes", "-y", is_flag=True, text="allow a large upload, a new reader of the secrets, or missing files."),
        bundled("script_flags", ScriptFlags),
    )(command)
