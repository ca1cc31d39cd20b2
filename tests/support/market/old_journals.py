"""Migrates a journal that a test has filled with records of an earlier release."""

from cyxnode.ledger.journal import JOURNAL_FORMAT


def migrate_from_version_4(journal):
    for migration in JOURNAL_FORMAT.migrations[3:]:
        for key, value in migration(list(journal.items(b""))).items():
            journal.put(key, value or b"")
