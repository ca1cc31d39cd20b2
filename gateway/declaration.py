"""Declares the commands that start the HTTP APIs and the studio."""

from ..common.extensions import Extension, TopCommand

EXTENSION = Extension(
    commands={
        "studio": TopCommand(
            "cyxnode.gateway.cli.studio.studio:studio", "Fine-tune, compare runs and chat in a browser.", before="demo"
        ),
        "gateway": TopCommand(
            "cyxnode.gateway.cli.gateway.gateway:gateway",
            "Serve OpenAI-, Anthropic- and Ollama-compatible APIs.",
            before="market",
        ),
    }
)
