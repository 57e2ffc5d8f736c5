//! Translates the kernel's FUSE requests into calls on [`FaultyFs`].

use std::{ffi::OsStr, sync::Arc, time::Duration};

use fuser::{
    Errno, FallocateFlags, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    InitFlags, KernelConfig, LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs,
    ReplyWrite, Request, SecurityContext, SetAttr, WriteFlags,
};

use crate::{
    disk::AttributeChanges,
    fault::{Effects, Operation},
    faulty_fs::FaultyFs,
};

/// The kernel must not cache entries or attributes, because a power cut would make them stale.
const CACHE_TTL: Duration = Duration::ZERO;

/// The FUSE request callbacks of one mount.
pub struct FuseAdapter(pub Arc<FaultyFs>);

impl FuseAdapter {
    fn send_entry(reply: ReplyEntry, result: Result<fuser::FileAttr, Errno>) {
        match result {
            Ok(attr) => reply.entry(&CACHE_TTL, &attr, Generation(0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn send_result(reply: ReplyEmpty, result: Result<(), Errno>) {
        match result {
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        }
    }
}

impl Filesystem for FuseAdapter {
    fn init(&mut self, _req: &Request, config: &mut KernelConfig) -> std::io::Result<()> {
        // Files are opened with direct I/O to bypass the page cache. They can be memory-mapped only
        // if the kernel has this capability.
        let _ = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);
        Ok(())
    }

    fn lookup(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let disk = self.0.disk.lock();
        match disk.lookup(parent.0, name).and_then(|ino| disk.stat(ino)) {
            Ok(attr) => reply.entry(&CACHE_TTL, &attr, Generation(0)),
            Err(errno) => reply.error(errno),
        }
    }

    fn getattr(&self, _req: &Request, ino: INodeNo, _fh: Option<FileHandle>, reply: ReplyAttr) {
        match self.0.disk.lock().stat(ino.0) {
            Ok(attr) => reply.attr(&CACHE_TTL, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    fn setattr(
        &self,
        _req: &Request,
        ino: INodeNo,
        requested: SetAttr,
        _fh: Option<FileHandle>,
        _kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        let effects = match requested.size {
            Some(_) => self.0.effects_for(Operation::Write, ino.0),
            None => Effects::default(),
        };
        let mut disk = self.0.disk.lock();
        let changes = AttributeChanges {
            mode: requested.mode.map(|mode| mode.bits().into()),
            user: requested.uid,
            group: requested.gid,
        };
        let result = match (effects.error, requested.size) {
            (Some(errno), _) => Err(errno),
            (None, Some(size)) => disk.resize(ino.0, size),
            (None, None) => Ok(()),
        };
        match result
            .and_then(|()| disk.set_attributes(ino.0, changes))
            .and_then(|()| disk.stat(ino.0))
        {
            Ok(attr) => reply.attr(&CACHE_TTL, &attr),
            Err(errno) => reply.error(errno),
        }
    }

    fn mkdir(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let mode = mode.difference(umask).bits().into();
        let owner = (owner.uid, owner.gid);
        self.0.dispatch_create(parent.0, name, move |disk, name| {
            let created = disk.and_then(|disk| {
                let ino = disk.create(parent.0, name, FileType::Directory, mode, owner)?;
                disk.stat(ino)
            });
            Self::send_entry(reply, created);
        });
    }

    fn create(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        owner: Owner,
        _security_contexts: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mode = mode.difference(umask).bits().into();
        let owner = (owner.uid, owner.gid);
        self.0.dispatch_create(parent.0, name, move |disk, name| {
            let opened = disk.and_then(|disk| {
                let ino = disk.create(parent.0, name, FileType::RegularFile, mode, owner)?;
                Ok((disk.stat(ino)?, disk.open(ino)?))
            });
            match opened {
                Ok((attr, handle)) => reply.created(
                    &CACHE_TTL,
                    &attr,
                    Generation(0),
                    FileHandle(handle),
                    FopenFlags::FOPEN_DIRECT_IO,
                ),
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn unlink(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut disk = self.0.disk.lock();
        Self::send_result(reply, disk.unlink(parent.0, name, FileType::RegularFile));
    }

    fn rmdir(&self, _req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut disk = self.0.disk.lock();
        Self::send_result(reply, disk.unlink(parent.0, name, FileType::Directory));
    }

    fn rename(
        &self,
        _req: &Request,
        parent: INodeNo,
        name: &OsStr,
        newparent: INodeNo,
        newname: &OsStr,
        flags: RenameFlags,
        _owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            return reply.error(Errno::EINVAL);
        }
        let name = name.to_owned();
        self.0
            .dispatch_create(newparent.0, newname, move |disk, newname| {
                let (from, to) = ((parent.0, name.as_os_str()), (newparent.0, newname));
                Self::send_result(
                    reply,
                    disk.and_then(|disk| disk.rename(from, to, !flags.is_empty())),
                );
            });
    }

    fn link(
        &self,
        _req: &Request,
        ino: INodeNo,
        newparent: INodeNo,
        newname: &OsStr,
        reply: ReplyEntry,
    ) {
        self.0
            .dispatch_create(newparent.0, newname, move |disk, newname| {
                let linked = disk.and_then(|disk| {
                    disk.link(ino.0, newparent.0, newname)?;
                    disk.stat(ino.0)
                });
                Self::send_entry(reply, linked);
            });
    }

    fn open(
        &self,
        _req: &Request,
        ino: INodeNo,
        _flags: OpenFlags,
        _kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        if let Some(errno) = self.0.effects_for(Operation::Open, ino.0).error {
            return reply.error(errno);
        }
        match self.0.disk.lock().open(ino.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::FOPEN_DIRECT_IO),
            Err(errno) => reply.error(errno),
        }
    }

    fn opendir(&self, _req: &Request, ino: INodeNo, _flags: OpenFlags, reply: ReplyOpen) {
        match self.0.disk.lock().open(ino.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(errno) => reply.error(errno),
        }
    }

    fn read(
        &self,
        _req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let effects = self.0.effects_for(Operation::Read, ino.0);
        self.0.dispatch(effects, move |fs| {
            if let Some(errno) = effects.error {
                return reply.error(errno);
            }
            let disk = fs.disk.lock();
            let read = disk
                .check_handle(fh.0)
                .and_then(|()| disk.read(ino.0, offset, size as usize));
            drop(disk);
            match read {
                Ok(bytes) => {
                    fs.counters.record_read(bytes.len());
                    reply.data(&bytes);
                }
                Err(errno) => reply.error(errno),
            }
        });
    }

    fn write(
        &self,
        _req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        _write_flags: WriteFlags,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let send_result = move |result| match result {
            Ok(len) => reply.written(len),
            Err(errno) => reply.error(errno),
        };
        let effects = self.0.effects_for(Operation::Write, ino.0);
        if effects.delay.is_none() && effects.slow_factor.is_none() {
            return send_result(self.0.write(ino.0, fh.0, offset, data, effects));
        }
        let data = data.to_vec();
        self.0.dispatch(effects, move |fs| {
            send_result(fs.write(ino.0, fh.0, offset, &data, effects));
        });
    }

    fn flush(
        &self,
        _req: &Request,
        _ino: INodeNo,
        _fh: FileHandle,
        _lock_owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        reply.ok();
    }

    fn release(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        _lock_owner: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        self.0.disk.lock().close(fh.0);
        reply.ok();
    }

    fn releasedir(
        &self,
        _req: &Request,
        _ino: INodeNo,
        fh: FileHandle,
        _flags: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.0.disk.lock().close(fh.0);
        reply.ok();
    }

    fn fsync(
        &self,
        _req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _datasync: bool,
        reply: ReplyEmpty,
    ) {
        let effects = self.0.effects_for(Operation::Sync, ino.0);
        self.0.dispatch(effects, move |fs| {
            Self::send_result(reply, fs.sync(ino.0, fh.0, effects));
        });
    }

    fn fsyncdir(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        datasync: bool,
        reply: ReplyEmpty,
    ) {
        self.fsync(req, ino, fh, datasync, reply);
    }

    fn readdir(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        match self.0.disk.lock().list(ino.0) {
            Ok(entries) => {
                for (next_offset, (entry_ino, kind, name)) in
                    (1..).zip(entries).skip(offset as usize)
                {
                    if reply.add(INodeNo(entry_ino), next_offset, kind, name) {
                        break;
                    }
                }
                reply.ok();
            }
            Err(errno) => reply.error(errno),
        }
    }

    fn fallocate(
        &self,
        _req: &Request,
        ino: INodeNo,
        _fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        // `FALLOC_FL_KEEP_SIZE` reserves space without changing the size. Reservations are not
        // modeled, so it does nothing.
        let mut disk = self.0.disk.lock();
        let end = offset.saturating_add(length);
        let result = match mode {
            FallocateFlags::FALLOC_FL_KEEP_SIZE => Ok(()),
            _ if mode.is_empty() => disk.stat(ino.0).and_then(|attr| {
                if attr.size < end {
                    disk.resize(ino.0, end)
                } else {
                    Ok(())
                }
            }),
            _ => Err(Errno::EOPNOTSUPP),
        };
        Self::send_result(reply, result);
    }

    fn statfs(&self, _req: &Request, _ino: INodeNo, reply: ReplyStatfs) {
        let (capacity, backing_stats) = {
            let disk = self.0.disk.lock();
            (
                disk.capacity_and_free(),
                rustix::fs::statvfs(disk.backing_dir()),
            )
        };
        match (capacity, backing_stats) {
            (Some((size, free)), _) => {
                let (size, free) = (size / 4096, free / 4096);
                reply.statfs(size, free, free, 1 << 20, 1 << 20, 4096, 255, 4096);
            }
            (None, Ok(stats)) => reply.statfs(
                stats.f_blocks,
                stats.f_bfree,
                stats.f_bavail,
                stats.f_files,
                stats.f_ffree,
                stats.f_bsize as u32,
                255,
                stats.f_frsize as u32,
            ),
            (None, Err(error)) => reply.error(std::io::Error::from(error).into()),
        }
    }
}
