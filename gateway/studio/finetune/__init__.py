"""What a user sees before paying for a run: checked settings, a preview of the data, a quote and the command."""
