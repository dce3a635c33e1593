"""Cuts the changes of an unencrypted backup into small objects. docs/internals/design/backup-format.md has the bytes."""

import ctypes
import ctypes.util
import struct
from collections.abc import Iterator

from common import fail

HEADER = b"kvB\x01\x00"
CHECKSUM_BYTES = 16
ENTRY_HEAD = struct.Struct("<QBI")


class Hash128(ctypes.Structure):
    _fields_ = (("low", ctypes.c_uint64), ("high", ctypes.c_uint64))


def library(name: str) -> ctypes.CDLL:
    return ctypes.CDLL(ctypes.util.find_library(name) or fail(f"lib{name} is missing; install it"))


class Cutter:
    def __init__(self) -> None:
        self.lz4 = library("lz4")
        self.hash = library("xxhash").XXH3_128bits
        self.hash.restype = Hash128

    def seal(self, name: str, content: bytes) -> bytes:
        block = ctypes.create_string_buffer(self.lz4.LZ4_compressBound(len(content)))
        length: int = self.lz4.LZ4_compress_default(content, block, len(content), len(block))
        sealed = HEADER + struct.pack("<I", len(content)) + block.raw[:length]
        covered = name.encode() + sealed
        return sealed + bytes(self.hash(covered, ctypes.c_size_t(len(covered))))

    def entries(self, sealed: bytes) -> Iterator[bytes]:
        (length,) = struct.unpack_from("<I", sealed, len(HEADER))
        block = sealed[len(HEADER) + 4 : -CHECKSUM_BYTES]
        buffer = ctypes.create_string_buffer(length)
        if self.lz4.LZ4_decompress_safe(block, buffer, len(block), length) != length:
            fail("an object of changes has an unknown format")
        content = buffer.raw
        start = 0
        while start < length:
            end: int = start + ENTRY_HEAD.size + ENTRY_HEAD.unpack_from(content, start)[2]
            yield content[start:end]
            start = end

    def cut(self, name: str, sealed: bytes, entries_each: int) -> Iterator[tuple[str, bytes]]:
        """The last piece keeps the point in its name, so a restore still compares its digest with the cluster's."""
        folder, _, span = name.rpartition("/")
        first, _, point = span.partition("-")
        entries = list(self.entries(sealed))
        for start in range(0, len(entries), entries_each):
            end = start + entries_each
            last = point if end >= len(entries) else f"{int(first) + end - 1:020}"
            piece = f"{folder}/{int(first) + start:020}-{last}"
            yield piece, self.seal(piece, b"".join(entries[start:end]))
