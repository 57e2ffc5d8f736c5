//! Reads and writes beanstalkd's binlog, the files `binlog.N` in the directory given by its `-b`
//! flag.
//!
//! The files must be read in numerical order. Each starts with a format version, 7 (since
//! beanstalkd 1.5) or 5 (1.4.6), followed by records up to the end of the file or its zero padding.
//! A *full* record includes the job's tube and body; a *short* record has only an updated header. A
//! job's last record determines its state. Only little-endian files are supported, since nearly all
//! beanstalkd servers run on such machines.
//!
//! | Part of a record | Version 7 | Version 5 |
//! | --- | --- | --- |
//! | Length of the tube name; 0 in a short record | 4 bytes | 8 bytes |
//! | Tube name | | |
//! | Header | 80 bytes, times in ns | 77 bytes, times in µs |
//! | Body and CRLF, only in a full record | | |
//!
//! beanstalkd writes no record when a job is reserved or touched, or a tube is paused.

mod decoder;
mod encode;
mod header;
mod replay;

pub use decoder::{BinlogError, Decoder, FileEnd, Record};
pub use encode::{encode_job, encode_update, encode_version};
pub use header::{Header, State};
pub use replay::{LoggedJob, Replay};
