"""Translates a chat template into a Modelfile, since Ollama runs Go templates and not Jinja.

Ollama sorts a tool's parameters and drops schema keys such as `default`. An adapter from `finetune` records its tools,
so the Modelfile contains their definitions and restores the trained text. Other tools are written with their required
parameters first. In earlier calls, nested objects are sorted and `2.0` becomes `2`. Ollama also joins consecutive
messages of one role, except tool results, and takes earlier reasoning only from `thinking`.
"""
