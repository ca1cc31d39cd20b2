"""Adds `submit infer`, and the commands that a finished fine-tuning suggests."""

from __future__ import annotations

from pathlib import Path

import click

from ....cli.extension import CommandExtension
from ....common.installer import shell_line


class ServingCommands(CommandExtension):
    def extend(self, name: str, command: click.Command) -> None:
        if name == "submit" and isinstance(command, click.Group):
            from .infer import submit_infer

            command.add_command(submit_infer)

    def adapter_hints(self, folder: str, run_name: str) -> list[str]:
        """Return the commands that work with an adapter. The last is the chat, if any node can serve it."""
        from ..buyer.chat.adapter_folder import read_limitations

        is_plain_name = run_name[:1].isalnum() and "/" not in run_name  # Others are read as paths or as hub models.
        adapter = shell_line(run_name if is_plain_name else folder)
        limitations = read_limitations(Path(folder))
        if limitations.gguf:
            return [f"to merge it   cyxnode export {adapter} --output FOLDER"]
        hints = [
            f"to serve it   cyxnode models add NAME --from {adapter}",
            f"for Ollama    cyxnode export {adapter} --format gguf --output NAME.gguf",
        ]
        if limitations.chat:
            return hints
        return [
            *hints,
            f"to score it   cyxnode eval {adapter} TEST_FILE",
            f"to chat       cyxnode chat --model {adapter}",
        ]
