"""Creates etcd's CA and its certificates in the current directory."""

import ssl
from pathlib import Path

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


def revoke(name, list_name):
    """Writes a revocation list in DER, which every version of etcd reads."""
    # etcd refuses every client if the list has version 1, which it has without a number.
    settings = "database=index\ncrlnumber=number\ndefault_md=sha256\n"
    Path("ca.conf").write_text(f"[ca]\ndefault_ca=c\n[c]\n{settings}")
    Path("number").write_text("01\n")
    Path("index").touch()
    authority = ["openssl", "ca", "-config", "ca.conf", "-cert", "ca.crt", "-keyfile", "ca.key"]
    run(*authority, "-revoke", f"{name}.crt")
    run(*authority, "-gencrl", "-crldays", "9", "-out", "list.pem")
    run("openssl", "crl", "-in", "list.pem", "-outform", "DER", "-out", list_name)


def create_for_etcd(hosts):
    # Python 3.13 and later, and with them Patroni, refuse a CA without a key usage.
    request("ca", "/CN=etcd-ca", "-addext", "keyUsage=critical,keyCertSign,cRLSign")
    issue("server", "/CN=etcd", hosts)
    issue("client", "/CN=program/O=system:masters")


def context(name):
    """Returns the TLS settings of a client with this certificate."""
    settings = ssl.create_default_context(cafile="ca.crt")
    settings.load_cert_chain(f"{name}.crt", f"{name}.key")
    return settings
