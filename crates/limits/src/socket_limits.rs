//! Limits the kernel's buffers of client connections, which count toward a cgroup's memory
//! (ADR 0039).
//!
//! A receive buffer must never shrink: the kernel would drop data that its window has already
//! allowed, and the client would stall. Every connection therefore starts with small buffers, and
//! keeps what it has grown to for as long as it is open.
//!
//! Buffers grow in proportion to a connection's transfers, and each size has its own number of
//! slots. For example, 500 producers that have put jobs of 1 KiB take all slots of 16 KiB. They
//! leave the larger ones to a producer whose jobs have 60 KiB.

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
use parking_lot::Mutex;
use socket2::SockRef;

/// The sizes that a share can grow to, in ascending order.
const SHARE_SIZES: [usize; 6] = [
    16 * 1024,
    32 * 1024,
    64 * 1024,
    128 * 1024,
    256 * 1024,
    AUTOTUNED_SHARE_BYTES,
];

/// A share grows to this multiple of a transfer. A small window delivers only about 2 KiB in each
/// round trip, so the share must grow long before a large request has arrived.
const GROWTH_FACTOR: usize = 16;

/// With this share, the kernel sizes the buffers. `net.core.rmem_max` often caps a fixed size at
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
    /// For each of [`SHARE_SIZES`], the number of open connections that have it.
    used_slots: [AtomicUsize; SHARE_SIZES.len()],
}

impl SocketLimits {
    /// The receive buffer that Linux gives a new connection by default.
    pub const DEFAULT_BYTES: usize = 128 * 1024;

    /// Every share starts at `initial_bytes`. The nth largest share grows to at most
    /// `busy_bytes / n`, so the total grows only with the logarithm of the number of connections.
    pub const fn new(initial_bytes: usize, busy_bytes: usize) -> Self {
        Self {
            initial_bytes,
            busy_bytes,
            used_slots: [const { AtomicUsize::new(0) }; SHARE_SIZES.len()],
        }
    }

    /// Takes a slot of the size `SHARE_SIZES[step]`, and returns false if none is free.
    fn take_slot(&self, step: usize) -> bool {
        let fitting = |step: usize| {
            SHARE_SIZES
                .get(step)
                .map_or(0, |size| self.busy_bytes / size)
        };
        // With 4 MiB, 64 shares may have 64 KiB or more. 32 of those are kept for larger sizes.
        let slots = fitting(step) - fitting(step + 1);
        let take = |used| (used < slots).then_some(used + 1);
        self.used_slots[step]
            .try_update(Ordering::Relaxed, Ordering::Relaxed, take)
            .is_ok()
    }

    fn release_slot(&self, step: usize) {
        self.used_slots[step].fetch_sub(1, Ordering::Relaxed);
    }

    fn share_bytes(&self, step: Option<usize>) -> usize {
        step.map_or(self.initial_bytes, |step| SHARE_SIZES[step])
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
    /// The share's index in [`SHARE_SIZES`], once it has grown.
    step: Mutex<Option<usize>>,
}

impl SocketShare {
    pub fn new(limits: &'static SocketLimits, stream: &impl AsFd) -> Self {
        // The listener has already logged a kernel that lacks the option.
        let _ = BufferLock.set(stream, &RECEIVE_LOCKED);
        Self {
            limits,
            step: Mutex::new(None),
        }
    }

    pub fn unsent_bytes_max(&self) -> usize {
        unsent_bytes_max(self.limits.share_bytes(*self.step.lock()))
    }

    /// Enlarges the buffers for a request or reply of `transfer_bytes`, as far as slots are free.
    pub fn grow_for(&self, stream: &impl AsFd, transfer_bytes: usize) {
        let wanted_bytes = transfer_bytes.saturating_mul(GROWTH_FACTOR);
        let mut step = self.step.lock();
        let current_bytes = self.limits.share_bytes(*step);
        for (larger_step, bytes) in SHARE_SIZES.into_iter().enumerate().rev() {
            let is_wanted = current_bytes < bytes && bytes <= wanted_bytes;
            if is_wanted && self.limits.take_slot(larger_step) {
                if let Some(previous) = step.replace(larger_step) {
                    self.limits.release_slot(previous);
                }
                if let Err(error) = grow_buffers(stream, bytes) {
                    tracing::debug!(%error, "cannot enlarge a client's socket buffers");
                }
                return;
            }
        }
    }
}

impl Drop for SocketShare {
    fn drop(&mut self) {
        if let Some(step) = *self.step.get_mut() {
            self.limits.release_slot(step);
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
