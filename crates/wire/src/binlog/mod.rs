//! The log folder of a beanstalkd (its flag `-b`): files `binlog.N`, to be read in numerical order.
//!
//! A file begins with a version, 7 (since 1.5) or 5 (1.4.6), and holds records up to its end or up to the first zeros. A
//! *full* record has a job's tube and body; a *short* one only its new header. The last record of a job counts. All
//! numbers are little-endian, as the machines are on which nearly all beanstalkds run.
//!
//! | part of a record | version 7 | version 5 |
//! | --- | --- | --- |
//! | length of the tube's name, 0 in a short record | 4 bytes | 8 bytes |
//! | the name | | |
//! | header | 80 bytes, times in ns | 77 bytes, times in µs |
//! | the body with its CRLF, only in a full record | | |
//!
//! Reserving, touching and pausing leave no record.

mod decoder;
mod encode;
mod header;
mod replay;

pub use decoder::{BinlogError, Decoder, FileEnd, Record};
pub use encode::{encode_job, encode_version};
pub use header::{Header, State};
pub use replay::{LoggedJob, Replay};
