"""Creates a self-signed certificate for clients that require TLS.

Other clients need no TLS, because the edge proxies already encrypt traffic between machines.
"""

import os

from .processes import RUN_DIR, run

KEY = RUN_DIR / "server.key"
CERTIFICATE = RUN_DIR / "server.crt"
POSTGRES_PARAMETERS = {"ssl": "on", "ssl_key_file": str(KEY), "ssl_cert_file": str(CERTIFICATE)}


def create_certificate() -> None:
    """Creates the key and certificate. Uses P-256, because libpq's channel binding fails with Ed25519."""
    run(
        *("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-days", "36500"),
        *("-subj", f"/CN={os.environ['TEMPS_PROJECT']}", "-keyout", KEY, "-out", CERTIFICATE),
    )
