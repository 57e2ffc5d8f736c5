//! The integration tests of the beanstalkd, binlog and Adf codecs.

mod adf;
mod binlog;
mod edge_cases;
mod random_input;
mod round_trip;
mod support;
