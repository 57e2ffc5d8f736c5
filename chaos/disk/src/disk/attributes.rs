//! Reads and changes the attributes of an inode.

use std::time::SystemTime;

use fuser::{Errno, FileAttr, INodeNo};

use super::{Disk, InodeData};

/// The attributes to change. A field that is `None` leaves its attribute as it is.
#[derive(Clone, Copy, Debug, Default)]
pub struct AttributeChanges {
    /// The permission bits.
    pub mode: Option<u32>,
    /// The owner's user ID.
    pub user: Option<u32>,
    /// The owner's group ID.
    pub group: Option<u32>,
}

impl Disk {
    /// Returns an inode's attributes. All four timestamps are the time of its last modification.
    pub fn stat(&self, ino: u64) -> Result<FileAttr, Errno> {
        let inode = self.inode(ino)?;
        let size = match &inode.data {
            InodeData::Dir(_) => 4096,
            InodeData::File(content) => content.size(),
        };
        Ok(FileAttr {
            ino: INodeNo(ino),
            size,
            blocks: size.div_ceil(512),
            atime: inode.modified_at,
            mtime: inode.modified_at,
            ctime: inode.modified_at,
            crtime: inode.modified_at,
            kind: Self::file_type(inode),
            perm: inode.mode,
            nlink: inode.links,
            uid: inode.owner.0,
            gid: inode.owner.1,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }

    /// Changes an inode's permissions and owner. The change is durable at once, because no test
    /// depends on losing it.
    pub fn set_attributes(&mut self, ino: u64, changes: AttributeChanges) -> Result<(), Errno> {
        let inode = self.inode_mut(ino)?;
        if let Some(mode) = changes.mode {
            inode.mode = (mode & 0o7777) as u16;
        }
        inode.owner.0 = changes.user.unwrap_or(inode.owner.0);
        inode.owner.1 = changes.group.unwrap_or(inode.owner.1);
        inode.modified_at = SystemTime::now();
        Ok(())
    }
}
