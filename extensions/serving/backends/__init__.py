"""Third-party inference backends: llama.cpp, Ollama and OpenAI-compatible servers."""
