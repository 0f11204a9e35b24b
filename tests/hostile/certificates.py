"""Issues peer certificates, using the certificate authority (CA) of a development cluster."""

import re
from datetime import UTC, datetime, timedelta

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM


def private_keys(node_directory):
    """Returns the CA's key and the node's own key from a keyring."""
    kek = bytes.fromhex((node_directory / "kek").read_text())
    sealed = (node_directory / "keyring").read_bytes()
    contents = AESGCM(kek).decrypt(sealed[10:22], sealed[26:-4], sealed[:26])
    found = re.findall(rb"-+BEGIN PRIVATE KEY-+[^-]+-+END PRIVATE KEY-+", contents)
    return [serialization.load_pem_private_key(pem, None) for pem in found]


def issue(directory, node, days=1, is_forged=False, key=None):
    """Returns a node's certificate and key. A forged one names the CA but is self-signed."""
    authority = x509.load_pem_x509_certificate((directory / "ca/ca.pem").read_bytes())
    signer = private_keys(directory / "node-1")[0]
    key, name = key or ec.generate_private_key(ec.SECP256R1()), f"node-{node}.nethical"
    draft = x509.CertificateBuilder(
        issuer_name=authority.subject,
        subject_name=x509.Name.from_rfc4514_string(f"CN={name}"),
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
    )
    draft = draft.not_valid_before(datetime.now(UTC) - timedelta(days=2))
    draft = draft.not_valid_after(datetime.now(UTC) + timedelta(days=days))
    draft = draft.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), False)
    return draft.sign(key if is_forged else signer, hashes.SHA256()), key


def strangers(directory):
    return {
        "no certificate": (None, None),
        "non-member": issue(directory, 999),
        "wrong key": issue(directory, 2),
        "expired": issue(directory, 2, days=-1),
        "forged": issue(directory, 2, is_forged=True),
    }
