"""Script jobs, which run a member's own program in a sandbox, without a jury."""
