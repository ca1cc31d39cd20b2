"""Adds `submit infer`, and the commands that a finished fine-tuning suggests."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import click

from ....cli.extension import CommandExtension
from ....common.installer import shell_line
from ....protocol.errors import LocalError


class ServingCommands(CommandExtension):
    def extend(self, name: str, command: click.Command) -> None:
        if name == "submit" and isinstance(command, click.Group):
            from .infer import submit_infer

            command.add_command(submit_infer)

    def adapter_hints(self, folder: str, run_name: str) -> list[str]:
        """Return the commands that work with an adapter. The last is the chat, if any node can serve it."""
        from ....prepare.finetuning.saved_adapter import SavedAdapter
        from ....prepare.finetuning.settings import Limitations

        is_plain_name = run_name[:1].isalnum() and "/" not in run_name  # Others are read as paths or as hub models.
        adapter = shell_line(run_name if is_plain_name else folder)
        limitations = Limitations()
        is_plain_text = False
        with suppress(LocalError):  # A folder that cannot be read gets all hints.
            saved = SavedAdapter(Path(folder))
            limitations = saved.limitations
            is_plain_text = saved.prompting is not None and not saved.prompting.uses_template
        if limitations.gguf:
            return [f"to merge it   cyxnode export {adapter} --output FOLDER"]
        hints = [
            f"to serve it   cyxnode models add NAME --from {adapter}",
            f"for Ollama    cyxnode export {adapter} --format gguf --output NAME.gguf",
        ]
        if limitations.chat:
            return hints
        if not is_plain_text:
            hints.append(f"to score it   cyxnode eval {adapter} TEST_FILE")
        return [*hints, f"to chat       cyxnode chat --model {adapter}"]
