//! Small ext4 file systems that can be filled up, for faults that exhaust disk space.

use std::{
    fs,
    io::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};

/// The size of a volume. At this size, a node's default threshold for low disk space is a tenth of
/// the file system.
const VOLUME_BYTES: u64 = 640 << 20;

/// An ext4 file system for one node, mounted from an image file. Dropping this unmounts it.
#[derive(Debug)]
pub struct Volume {
    mounted_at: PathBuf,
}

impl Volume {
    /// Creates the image file next to `base`, formats it, and mounts it at `base`.
    pub(super) fn create(base: &Path) -> Result<Self> {
        let image = base.with_extension("img");
        fs::File::create(&image)?.set_len(VOLUME_BYTES)?;
        let image_path = image.display().to_string();
        run(
            "mkfs.ext4",
            &["-q", "-m", "0", "-E", "lazy_itable_init=1", &image_path],
        )?;
        fs::create_dir_all(base)?;
        let mount_point = base.display().to_string();
        run("mount", &["-o", "loop", &image_path, &mount_point])?;
        Ok(Self {
            mounted_at: base.to_owned(),
        })
    }

    pub fn mounted_at(&self) -> &Path {
        &self.mounted_at
    }

    pub fn free_bytes(&self) -> Result<u64> {
        let stats = rustix::fs::statvfs(&self.mounted_at)?;
        Ok(stats.f_bavail * stats.f_frsize)
    }

    /// Grows a ballast file until about `target_free` bytes are free. With 0, it writes until the
    /// file system is completely full.
    pub fn fill(&self, target_free: u64) -> Result<()> {
        let mut ballast = fs::File::options()
            .create(true)
            .append(true)
            .open(self.ballast_path())?;
        let block = vec![0xA5; 64 << 10];
        // Use ever smaller writes, to fill even the last bytes.
        for size in [block.len(), 4096, 512, 1] {
            while self.free_bytes()? > target_free || target_free == 0 {
                match ballast.write_all(&block[..size]) {
                    Ok(()) => {}
                    Err(error) if error.kind() == std::io::ErrorKind::StorageFull => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Frees the space that [`Self::fill`] has taken.
    pub fn remove_ballast(&self) -> Result<()> {
        Ok(fs::remove_file(self.ballast_path())?)
    }

    fn ballast_path(&self) -> PathBuf {
        self.mounted_at.join("ballast")
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Unmount lazily, because a dying process may still have files open.
        let mount_point = self.mounted_at.display().to_string();
        let _ = run("umount", &["-l", &mount_point]);
    }
}

fn run(program: &str, args: &[&str]) -> Result<()> {
    let output = Command::new(program)
        .args(args)
        .output()
        .with_context(|| program.to_owned())?;
    if !output.status.success() {
        bail!(
            "{program} {}: {}",
            args.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
