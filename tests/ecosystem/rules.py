"""Clients of both stores, whose records show whether the four rules of a migration have held.

1. raftkv opens only with every write that etcd has acknowledged.
2. The two stores never accept writes at the same time.
3. A lock never has two holders.
4. Nobody can read or write more than etcd allowed.
"""

import itertools
import math
import time

import certificates
from gateway import Gateway, Refused, encode
from load import Writer
from machines import ADDRESSES
from processes import eventually

USERS = {"app": ("app-secret", "app/"), "guest": ("guest-secret", "guest/")}
ETCD_PORT = 2379
RAFTKV_PORT = 7420
TTL_SECONDS = 3


def connect(address, port, user="app"):
    # etcd's JSON gateway refuses certificates with a common name.
    return Gateway(address, port, "nameless", (user, USERS[user][0]))


class Putter(Writer):
    def __init__(self, address, port):
        self.gateway, self.prefix = connect(address, port), f"app/keys/{address}:{port}/"
        super().__init__(self.put, interval_seconds=0.02)

    def put(self, number):
        began = time.monotonic()
        header = self.gateway.put(f"{self.prefix}{number}")["header"]
        return {
            "key": f"{self.prefix}{number}",
            "store": header["cluster_id"],
            "revision": int(header["revision"]),
            "began": began,
            "ended": time.monotonic(),
        }


class Locker(Writer):
    """Takes a lock whenever it can, and releases it after a number of renewals."""

    def __init__(self, address, port, key, renewals):
        self.gateway, self.key, self.renewals = connect(address, port), key, renewals
        self.lease, self.renewals_left = None, 0
        # The periods during which this client was entitled to believe that it had the lock.
        self.periods = []
        super().__init__(self.step, interval_seconds=0.1)

    def step(self, _):
        if self.lease is None:
            self.acquire()
        elif self.renewals_left > 0:
            self.renew()
        else:
            self.periods[-1][1] = min(self.periods[-1][1], time.monotonic())
            lease, self.lease = self.lease, None
            self.gateway.call("lease/revoke", {"ID": lease})

    def acquire(self):
        if self.gateway.revisions(self.key):
            return
        began, key = time.monotonic(), encode(self.key)
        lease = self.gateway.call("lease/grant", {"TTL": TTL_SECONDS})["ID"]
        transaction = {
            "compare": [{"key": key, "target": "CREATE", "create_revision": 0}],
            "success": [{"request_put": {"key": key, "lease": lease}}],
        }
        if self.gateway.call("kv/txn", transaction).get("succeeded"):
            self.lease, self.renewals_left = lease, self.renewals
            self.periods.append([time.monotonic(), began + TTL_SECONDS])

    def renew(self):
        began = time.monotonic()
        if ttl := int(self.gateway.call("lease/keepalive", {"ID": self.lease}).get("TTL", 0)):
            self.periods[-1][1] = began + ttl
            self.renewals_left -= 1
        else:
            self.lease = None


class Outsider(Writer):
    """Asks for keys that it may not use, so none of its requests may be acknowledged."""

    def __init__(self, gateway):
        self.gateway, self.denials = gateway, 0
        super().__init__(self.ask, interval_seconds=0.05)

    def ask(self, number):
        try:
            return (
                self.gateway.put("app/outsider") if number % 2 else self.gateway.revisions("app/l")
            )
        except Refused as error:
            self.denials += "permission denied" in str(error) or "user name" in str(error)
            raise


class Clients:
    def __init__(self):
        certificates.issue("nameless", "/O=programs")
        certificates.issue("admin", "/CN=admin")
        self.etcd_id = connect(ADDRESSES[0], ETCD_PORT).put("app/first")["header"]["cluster_id"]
        self.putters, self.lockers, self.outsiders = [], [], []
        self.holder = self.start_at(ETCD_PORT)
        self.rival = None
        eventually("a holder of the lock", lambda: self.holder.periods)

    def start_at(self, port):
        """Starts the clients of one store, and returns its candidate for the long-held lock."""
        self.putters += [Putter(it, port) for it in ADDRESSES]
        self.outsiders.append(Outsider(connect(ADDRESSES[2], port, "guest")))
        self.lockers += [Locker(it, port, "app/locks/brief", 2) for it in ADDRESSES[1:]]
        self.lockers.append(Locker(ADDRESSES[0], port, "app/locks/long", math.inf))
        return self.lockers[-1]

    def start_at_raftkv(self):
        """Call this once the migration has begun, because raftkv accepts writes until then."""
        self.rival = self.start_at(RAFTKV_PORT)
        for address, certificate in zip(ADDRESSES, ["admin", "nameless"]):
            self.outsiders.append(Outsider(Gateway(address, RAFTKV_PORT, certificate)))

    def wait_for_writes(self, port):
        for putter in self.putters:
            if putter.gateway.connection.port == port:
                putter.wait_for_more(5)

    def outlast_leases(self):
        """Waits until a lease would have expired in raftkv that is renewed only in etcd."""
        deadline = time.monotonic() + 2 * TTL_SECONDS
        while time.monotonic() < deadline:
            self.rival.wait_for_more(1)

    def check(self):
        """Call this when etcd has stopped and raftkv is open. Returns a summary."""
        self.holder.stop()
        eventually("the lock of a stopped holder to expire", lambda: self.rival.periods)
        self.wait_for_writes(RAFTKV_PORT)
        eventually("denials", lambda: all(it.denials or it.acknowledged for it in self.outsiders))
        for client in {*self.putters, *self.lockers, *self.outsiders} - {self.holder}:
            client.stop()
        writes = [write for putter in self.putters for write in putter.acknowledged.values()]
        in_etcd = [it for it in writes if it["store"] == self.etcd_id]
        in_raftkv = [it for it in writes if it["store"] != self.etcd_id]
        check_nothing_is_lost(writes)
        check_one_store_at_a_time(in_etcd, in_raftkv)
        check_one_holder(self.lockers)
        for outsider in self.outsiders:
            assert not outsider.acknowledged, (
                f"rule 4: {outsider.gateway} got {outsider.acknowledged}"
            )
        locks = sum(len(it.periods) for it in self.lockers)
        denials = sum(it.denials for it in self.outsiders)
        return f"{len(in_etcd)} + {len(in_raftkv)} writes, {locks} locks, {denials} denials"


def check_nothing_is_lost(writes):
    reader = connect(ADDRESSES[0], RAFTKV_PORT)
    stored = eventually("the keys", lambda: reader.revisions("app/keys/"))
    lost = [it for it in writes if stored.get(it["key"]) != it["revision"]]
    assert not lost, f"rule 1: {len(lost)} writes are lost, such as {lost[0]}"


def check_one_store_at_a_time(in_etcd, in_raftkv):
    for last, first in [("revision", "revision"), ("began", "ended")]:
        old, new = max(it[last] for it in in_etcd), min(it[first] for it in in_raftkv)
        assert old < new, (
            f"rule 2: etcd's last `{last}` is {old}, and raftkv's first `{first}` {new}"
        )


def check_one_holder(lockers):
    for one, other in itertools.combinations(lockers, 2):
        if one.key == other.key:
            for periods in itertools.product(one.periods, other.periods):
                starts, ends = zip(*periods)
                assert max(starts) >= min(ends), f"rule 3: {one.key} had two holders: {periods}"
