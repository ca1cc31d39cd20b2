"""The self-signed certificate of a private chain. Invites pin it, so it names no host and never expires."""

from __future__ import annotations

import base64
import ssl
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

from ...common.files import write_atomically
from ...protocol.errors import LocalError
from ..client.replacement import CERTIFICATE_NAME

TLS_FILE = "tls.pem"


def load_certificate(folder: Path) -> tuple[ssl.SSLContext, str]:
    """Return the server's TLS context and its certificate in base64url. Key and certificate are created if missing."""
    path = folder / TLS_FILE
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.num_tickets = 0
    try:
        if not path.exists():
            write_atomically(path, _new_pem(), mode=0o600)
        context.load_cert_chain(path)
        der = x509.load_pem_x509_certificate(path.read_bytes()).public_bytes(Encoding.DER)
    except (OSError, ValueError) as error:
        fix = "restore it from a backup, or delete it to get a new certificate and invite"
        raise LocalError(f"{path} cannot be used: {error}", field="home", fix=fix) from None
    return context, base64.urlsafe_b64encode(der).decode().rstrip("=")


def _new_pem() -> bytes:
    key = Ed25519PrivateKey.generate()
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, CERTIFICATE_NAME)])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime(1970, 1, 1),  # valid whatever a member's clock says
        not_valid_after=datetime(9999, 12, 31, 23, 59, 59),
    ).sign(key, None)
    return certificate.public_bytes(Encoding.PEM) + key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
