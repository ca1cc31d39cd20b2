"""Warns a pausing owner of the model servers that keep their memory."""

from __future__ import annotations

from pathlib import Path

from ....node.status.extension import StatusFacts


class ModelFacts(StatusFacts):
    def pause_notes(self, folder: Path) -> list[str]:
        from ....executor.device.local_servers import is_local
        from ..models.home_registry import registry_folders
        from ..models.record import read_registry

        models, _ = read_registry(registry_folders(folder.parent, folder.name))
        advice = "keeps its memory: stop it yourself to free the GPU"
        return [
            f"unless it is Ollama, the server of {record.manifest.name} {advice}"
            for record in (model.record for model in models)
            if record.manifest.kind == "server" and is_local(record.server)
        ]
