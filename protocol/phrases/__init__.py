"""Turns the sentences that protocol 3 sends in place of fields into fields.

Released nodes reject a message with an unknown field, and read these sentences too. So the phrases here are part of the
protocol, and must not be reworded where they are sent.
"""
