//! The file in which a broker stores the state of its clock. The broker defines the content, which
//! is text. Without the file, a broker only trusts its clock sooner.

use crate::Storage;
use crate::disk::{BLOCK_LEN, Disk, DiskError, Durability, File, OpenMode};

const NAME: &str = "clock";

impl<D: Disk> Storage<D> {
    /// Returns the stored text, or `None` if the file is missing or unreadable.
    pub async fn load_clock_file(&self) -> Option<Vec<u8>> {
        let path = self.shared.root.join(NAME);
        let file = self.shared.disk.open(&path, OpenMode::Read).await.ok()?;
        let page = file.read_at(0, BLOCK_LEN).await.ok()?;
        Some(page.as_ref().trim_ascii_end().to_vec())
    }

    /// Replaces the text, which must fit in one block. After a crash, the file has either the old or
    /// the new text.
    ///
    /// # Errors
    /// [`DiskError`]; the call can be repeated.
    ///
    /// # Panics
    /// If the text is longer than a block.
    pub async fn store_clock_file(&self, text: &[u8]) -> Result<(), DiskError> {
        let mut block = vec![b' '; BLOCK_LEN];
        block[..text.len()].copy_from_slice(text);
        let (disk, path) = (&self.shared.disk, self.shared.root.join(NAME));
        let new = path.with_extension("new");
        // The file exists only after an interrupted call.
        let _ = disk.remove_file(&new).await;
        let mode = OpenMode::CreateNew(Durability::OnSync);
        let file = disk.open(&new, mode).await?;
        file.write_at(&self.shared.page_of(&block), 0).await?;
        file.sync().await?;
        disk.rename(&new, &path).await?;
        disk.sync_dir(&self.shared.root).await
    }
}
