"""Gets computed instalments verified and paid."""
