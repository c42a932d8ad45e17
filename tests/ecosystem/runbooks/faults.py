"""Damages a node's files, following docs/formats.md."""

import struct
import uuid

from .cluster import DATA

SEGMENT_HEADER_BYTES = 4096
RECORD_HEADER_BYTES = 48


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = (crc >> 1) ^ (0x82F63B78 * (crc & 1))
    return crc ^ 0xFFFFFFFF


def flip_bit_in_log(cluster, node, keep_checksums_valid):
    """Writes a key, and kills the node before it has flushed its state. Returns the key.

    With valid checksums, the next start applies the wrong value, as if the memory were faulty.
    """
    key, value = "flipped", uuid.uuid4().hex
    cluster.run(f"raftkv-cli put {key} {value} && raftkv-cli put later value")
    cluster.wait_for_same_states()
    # After `systemctl kill`, systemd could restart the node before it is told to stop it.
    settings = "/run/systemd/system/raftkv.service.d/kill.conf"
    node.run(f"""
        printf '[Service]\\nKillSignal=SIGKILL\\n' | install -D -m 0644 /dev/stdin {settings}
        systemctl daemon-reload
        systemctl stop raftkv
        rm {settings}
        systemctl daemon-reload""")
    segments = node.path(f"{DATA}/wal").glob("*.wal")
    [path] = [it for it in segments if value.encode() in it.read_bytes()]
    segment = bytearray(path.read_bytes())
    position = segment.index(value.encode())
    segment[position] ^= 1
    if keep_checksums_valid:
        update_checksums(segment, position)
    with path.open("r+b") as file:
        file.write(segment)
    return key


def update_checksums(segment, position):
    """Updates the checksums of the record that contains the position."""
    end = SEGMENT_HEADER_BYTES
    while end <= position:
        start = end + -end % 8
        body = start + RECORD_HEADER_BYTES
        end = body + struct.unpack_from("<I", segment, start + 8)[0]
    struct.pack_into("<I", segment, start + 4, crc32c(segment[body:end]))
    covered = segment[16:24] + struct.pack("<Q", start) + segment[start + 4 : body]
    struct.pack_into("<I", segment, start, crc32c(covered))
