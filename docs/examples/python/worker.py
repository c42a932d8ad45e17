"""Follows a setting and holds a lock. See docs/libraries.md."""

import os
import sys
import time
from base64 import b64decode, b64encode
from threading import Event, Thread
from urllib.parse import urlsplit

from etcd3gw import Etcd3Client

KEY = b"config/log-level"
url = urlsplit(os.environ.get("ETCD_ENDPOINT", "http://127.0.0.1:2379"))
client = Etcd3Client(url.hostname or "", url.port or 2379, url.scheme, timeout=7)

# The watch starts after the revision of the read, which client.get() does not return.
found = client.post(client.get_url("/kv/range"), json={"key": b64encode(KEY).decode()})
for kv in found.get("kvs", []):
    print("log level:", b64decode(kv.get("value", "")).decode(), flush=True)
lease = client.lease(ttl=10)
events, cancel = client.watch(KEY, start_revision=int(found["header"]["revision"]) + 1)


def follow() -> None:
    for event in events:
        print("log level:", event["kv"].get("value", b"").decode(), flush=True)


def renew() -> None:
    try:
        while lease.refresh() > 0:
            time.sleep(2)
    finally:
        print("lost the lock", file=sys.stderr)
        os._exit(1)


Thread(target=follow, daemon=True).start()
Thread(target=renew, daemon=True).start()
try:
    # Unlike client.lock(), etcd's Lock service excludes raftkv-cli. This call has no timeout.
    request = {"name": b64encode(b"locks/report").decode(), "lease": str(lease.id)}
    client.session.post(client.get_url("/lock/lock"), json=request).raise_for_status()
    print("holding the lock", flush=True)
    Event().wait()
finally:
    cancel()
