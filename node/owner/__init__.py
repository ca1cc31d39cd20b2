"""The usage limits that a machine's owner sets, such as working hours or temperature, and their enforcement."""
