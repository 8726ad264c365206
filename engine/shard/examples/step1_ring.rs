//! Step 1 of `docs/engine`: one shard and its ring.
//!
//! One thread makes durable writes of 4 KiB without ever blocking on one. Compare the histograms:
//! the first two differ only in what the file system has to record, and the last three only in the
//! number of writes that the device has at once.
//!
//! ```sh
//! cargo run --release -p millrace-shard --example step1_ring [WRITES]
//! ```

#![allow(clippy::print_stdout, reason = "that is what it shows")]

mod support;

use millrace_runtime::{Access, Handle};
use support::histogram::measure;
use support::{Result, Setup};

const BLOCK_LEN: usize = 4096;

/// Direct I/O requires that the buffer, its length and the file position are aligned to the
/// device's blocks.
#[repr(align(4096))]
struct Block([u8; BLOCK_LEN]);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl AsMut<[u8]> for Block {
    fn as_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

fn main() -> Result {
    let setup = Setup::new(5_000)?;
    Ok(setup.start_shard(0, shard)?.join()?)
}

async fn shard(setup: Setup) -> Result {
    let access = Access {
        write: true,
        create_new: true,
        // `O_DIRECT`: the device reads from our buffer, and not from a copy in the page cache.
        direct: true,
        // `O_DSYNC`: a write completes when it would survive a power loss.
        durable: true,
    };
    let file = millrace_runtime::open(&setup.path("blocks"), access).await?;
    let (blocks, len) = (setup.records, setup.records * BLOCK_LEN as u64);

    // Reserved blocks are marked as unwritten, and each first write must change that mark.
    millrace_runtime::allocate(&file, len).await?;
    // The ring has no operation for this, and the broker would use its thread pool.
    std::fs::File::options()
        .write(true)
        .open(setup.path("blocks"))?
        .set_len(len)?;
    let passes = [
        (1, "unwritten blocks", 1),
        (2, "written blocks", 1),
        (3, "written blocks", 8),
        (4, "written blocks", 64),
    ];
    for (byte, title, in_flight) in passes {
        let write_one = async |number| write_block(&file, number, byte).await;
        measure(title, blocks, in_flight, write_one).await?;
        check_blocks(&file, blocks, byte).await?;
    }
    println!("\nread all {blocks} blocks back after each pass");
    Ok(())
}

/// Fills the block `number` of a file with `byte`, durably.
async fn write_block(file: &Handle, number: u64, byte: u8) -> Result {
    let block = Block([byte; BLOCK_LEN]);
    // The write takes the buffer, because the kernel uses it even if this future is dropped.
    let writing = millrace_runtime::write(file, block, number * BLOCK_LEN as u64);
    // The shard runs its other tasks until the completion arrives.
    match writing.await? {
        BLOCK_LEN => Ok(()),
        _ => Err("a write was short, so the disk may be full".into()),
    }
}

/// Checks that all blocks are filled with `byte`.
async fn check_blocks(file: &Handle, blocks: u64, byte: u8) -> Result {
    for number in 0..blocks {
        // A read also takes its buffer, and returns it with the result.
        let reading =
            millrace_runtime::read(file, Block([0; BLOCK_LEN]), number * BLOCK_LEN as u64);
        let (len, block) = reading.await;
        if len? != BLOCK_LEN || block.0 != [byte; BLOCK_LEN] {
            return Err(format!("block {number} lacks an acknowledged write").into());
        }
    }
    Ok(())
}
