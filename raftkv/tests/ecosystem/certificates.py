"""Creates etcd's CA and its certificates in the current directory."""

import ssl

from processes import run


def request(name, subject, *options):
    files = ["-keyout", f"{name}.key", "-out", f"{name}.crt", "-days", "365"]
    run(
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-noenc",
        "-subj",
        subject,
        *files,
        *options,
    )


def issue(name, subject, hosts=()):
    options = ["-CA", "ca.crt", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    if hosts:
        names = ",".join(f"IP:{it}" if it[0].isdigit() else f"DNS:{it}" for it in hosts)
        options += ["-addext", f"subjectAltName={names}"]
    request(name, subject, *options)


def create_for_etcd(hosts):
    request("ca", "/CN=etcd-ca")
    issue("server", "/CN=etcd", hosts)
    issue("client", "/CN=program/O=system:masters")


def context(name):
    """Returns the TLS settings of a client with this certificate."""
    settings = ssl.create_default_context(cafile="ca.crt")
    # The CA has no key usage, like many CAs of etcd.
    settings.verify_flags &= ~ssl.VERIFY_X509_STRICT
    settings.load_cert_chain(f"{name}.crt", f"{name}.key")
    return settings
