"""Exports a PEFT adapter as a usable model: a merged Transformers folder, or a GGUF file for Ollama."""
