"""Translates a chat template into a Modelfile, since Ollama runs Go templates and not Jinja."""
