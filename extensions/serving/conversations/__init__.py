"""Both sides of a conversation: a contract whose buyer signs for each response, so that it needs no jury."""
