"""A disk with a volatile write cache.

QEMU writes to a temporary overlay, and logs every write and flush in the format of Linux's dm-log-writes.
After a boot, the log is applied to the image up to the power cut. Writes after the last flush are kept, lost or torn at random.
"""

import random
import struct
from collections.abc import Iterator
from pathlib import Path

from guest_files import output

SIZE = 8 << 30
# The first sector, the number of sectors, and flags.
ENTRY = struct.Struct("<3Q")
FLUSH = 1


class Disk:
    def __init__(self, directory: Path, file_system: str, sector: int) -> None:
        self.image, self.overlay, self.log = (directory / name for name in ["disk", "overlay", "writes"])
        self.sector = sector
        with self.image.open("wb") as image:
            image.truncate(SIZE)
        # Lazy initialization would write in the background while the broker is idle.
        options = {"xfs": f"-s size={sector}", "ext4": "-b 4096 -E assume_storage_prezeroed=1"}[file_system]
        output(f"mkfs.{file_system}", "-q", *options.split(), self.image)

    def attach(self) -> list[str]:
        """Prepares a boot, and returns QEMU's options. The device is virtio, because QEMU's NVMe ignores forced unit access."""
        output("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", self.image, self.overlay)
        self.log.write_bytes(b"")
        sizes = f"logical_block_size={self.sector},physical_block_size={self.sector}"
        return [
            *("-blockdev", f"qcow2,node-name=overlay,file.driver=file,file.filename={self.overlay},cache.no-flush=on"),
            *("-blockdev", f"file,node-name=log,filename={self.log},cache.no-flush=on"),
            *("-blockdev", f"blklogwrites,node-name=disk,file=overlay,log=log,log-sector-size={self.sector}"),
            *("-device", f"virtio-blk-pci,drive=disk,write-cache=on,discard=off,write-zeroes=off,{sizes}"),
        ]

    def position(self) -> int:
        """Returns the log's length, which covers every write and flush that the guest has seen complete."""
        return self.log.stat().st_size

    def apply(self, cut: int, chance: random.Random) -> None:
        """Updates the image to its state after a power cut at this position. QEMU must have exited."""
        cached: list[tuple[int, bytes]] = []
        with self.image.open("r+b") as image:

            def write(offset: int, data: bytes) -> None:
                image.seek(offset)
                image.write(data)

            for offset, data, flags in self._entries(cut):
                cached.append((offset, data))
                if flags & FLUSH:
                    for each in cached:
                        write(*each)
                    cached.clear()
            for offset, data in cached:
                share = chance.choice([0, 0, 0.5, 1])
                for at in range(0, len(data), self.sector):
                    if chance.random() < share:
                        write(offset + at, data[at : at + self.sector])

    def _entries(self, end: int) -> Iterator[tuple[int, bytes, int]]:
        with self.log.open("rb") as log:
            # The first sector is the log's header.
            log.seek(self.sector)
            while log.tell() < end:
                first, count, flags = ENTRY.unpack_from(log.read(self.sector))
                yield first * self.sector, log.read(count * self.sector), flags
