"""From a PEFT adapter to a model that can be used: a merged transformers folder, or a GGUF file for Ollama."""
