"""Text generation and embeddings, and their verification."""
