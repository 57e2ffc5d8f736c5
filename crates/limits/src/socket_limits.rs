//! Limits the kernel's buffers of client connections, which count toward a cgroup's memory
//! (ADR 0039).
//!
//! A receive buffer must never shrink: the kernel would drop data that its window has already
//! allowed, and the client would stall. Every connection therefore starts with small buffers, which
//! grow once, when it first becomes busy.

use std::{
    io,
    os::fd::AsFd,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use nix::{
    libc,
    sys::socket::{SetSockOpt as _, sockopt::SetUsize},
};
use socket2::SockRef;

/// From this share, the kernel sizes the buffers. `net.core.rmem_max` often caps a fixed size at
/// 416 KiB, which is too little for a fast link with a long delay.
const AUTOTUNED_SHARE_BYTES: usize = 512 * 1024;

/// The values of [`BufferLock`]. The kernel does not enlarge a locked buffer.
const UNLOCKED: usize = 0;
const RECEIVE_LOCKED: usize = 2;

#[derive(Clone)]
struct BufferLock;
nix::setsockopt_impl!(
    BufferLock,
    libc::SOL_SOCKET,
    libc::SO_BUF_LOCK,
    usize,
    SetUsize
);

#[derive(Clone)]
struct WindowClamp;
nix::setsockopt_impl!(
    WindowClamp,
    libc::IPPROTO_TCP,
    libc::TCP_WINDOW_CLAMP,
    usize,
    SetUsize
);

static INSTALLED: OnceLock<SocketLimits> = OnceLock::new();

/// Gives each connection a share, which is the most that the kernel queues in each direction.
#[derive(Debug)]
pub struct SocketLimits {
    initial_bytes: usize,
    busy_bytes: usize,
    /// The open connections that have been busy.
    busy_count: AtomicUsize,
}

impl SocketLimits {
    /// The receive buffer that Linux gives a new connection by default.
    pub const DEFAULT_BYTES: usize = 128 * 1024;

    /// Every share starts at `initial_bytes`. That of the nth busy connection grows to
    /// `busy_bytes / n`, so the total grows only with the logarithm of their number.
    pub const fn new(initial_bytes: usize, busy_bytes: usize) -> Self {
        Self {
            initial_bytes,
            busy_bytes,
            busy_count: AtomicUsize::new(0),
        }
    }

    /// Applies to all client ports that are opened later. Only the first call has an effect.
    pub fn install(self) {
        INSTALLED.get_or_init(|| self);
    }

    /// Returns `None` in a process without limits, such as the proxy.
    pub fn installed() -> Option<&'static Self> {
        INSTALLED.get()
    }

    /// Sets the initial share on a TCP listener, whose connections inherit it. After `accept`, the
    /// first window would already have been advertised.
    pub fn limit_listener(&self, listener: &impl AsFd) {
        if let Err(error) = self.try_limit_listener(listener) {
            tracing::warn!(%error, "cannot limit socket buffers, which needs Linux 5.14");
        }
    }

    fn try_limit_listener(&self, listener: &impl AsFd) -> io::Result<()> {
        let socket = SockRef::from(listener);
        socket.set_tcp_notsent_lowat(unsent_bytes_max(self.initial_bytes) as u32)?;
        // Setting a size locks it. A locked listener negotiates no window scaling, so its windows
        // could never grow. The first call checks that this kernel can unlock it.
        BufferLock.set(listener, &UNLOCKED)?;
        set_receive_buffer(listener, self.initial_bytes)?;
        Ok(BufferLock.set(listener, &UNLOCKED)?)
    }
}

/// One connection's part of the [`SocketLimits`].
#[derive(Debug)]
pub struct SocketShare {
    limits: &'static SocketLimits,
    /// Set when the connection first becomes busy.
    grown_bytes: OnceLock<usize>,
}

impl SocketShare {
    pub fn new(limits: &'static SocketLimits, stream: &impl AsFd) -> Self {
        // The listener has already logged a kernel that lacks the option.
        let _ = BufferLock.set(stream, &RECEIVE_LOCKED);
        Self {
            limits,
            grown_bytes: OnceLock::new(),
        }
    }

    pub fn unsent_bytes_max(&self) -> usize {
        unsent_bytes_max(*self.grown_bytes.get().unwrap_or(&self.limits.initial_bytes))
    }

    /// Only the first call has an effect.
    pub fn grow(&self, stream: &impl AsFd) {
        self.grown_bytes.get_or_init(|| {
            let count = self.limits.busy_count.fetch_add(1, Ordering::Relaxed) + 1;
            let bytes = (self.limits.busy_bytes / count).max(self.limits.initial_bytes);
            if let Err(error) = grow_buffers(stream, bytes) {
                tracing::debug!(%error, "cannot enlarge a client's socket buffers");
            }
            bytes
        });
    }
}

impl Drop for SocketShare {
    fn drop(&mut self) {
        if self.grown_bytes.get().is_some() {
            self.limits.busy_count.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The other half of the share is for the write that crosses this limit.
fn unsent_bytes_max(share_bytes: usize) -> usize {
    share_bytes / 2
}

fn grow_buffers(stream: &impl AsFd, share_bytes: usize) -> io::Result<()> {
    let (receive_bytes, unsent_bytes, lock) = if share_bytes >= AUTOTUNED_SHARE_BYTES {
        // A limit of 0 selects the system's default.
        (SocketLimits::DEFAULT_BYTES, 0, UNLOCKED)
    } else {
        (share_bytes, unsent_bytes_max(share_bytes), RECEIVE_LOCKED)
    };
    let socket = SockRef::from(stream);
    socket.set_tcp_notsent_lowat(unsent_bytes as u32)?;
    // A connection that was queued before the listener got its limit already has a large buffer.
    if receive_bytes > socket.recv_buffer_size()? {
        set_receive_buffer(stream, receive_bytes)?;
        WindowClamp.set(stream, &receive_bytes)?;
    }
    Ok(BufferLock.set(stream, &lock)?)
}

/// Linux doubles the size that it is given (see socket(7)).
fn set_receive_buffer(socket: &impl AsFd, bytes: usize) -> io::Result<()> {
    SockRef::from(socket).set_recv_buffer_size(bytes / 2)
}
