"""Converts a Hugging Face repository or a `transformers` folder to a GGUF file."""
