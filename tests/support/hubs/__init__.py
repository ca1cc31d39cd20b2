"""Stand-ins for the Hugging Face hub."""
