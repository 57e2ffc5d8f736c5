//! Allocation-free formatting of integers.

use bytes::BytesMut;

/// Appends `value` in decimal. This avoids `format!`, which would allocate for each reply that
/// contains a number.
pub(crate) fn put_decimal(out: &mut BytesMut, mut value: u64) {
    // `u64::MAX` has 20 digits.
    let mut digits = [0u8; 20];
    let mut start = digits.len();
    loop {
        start -= 1;
        digits[start] = b'0' + (value % 10) as u8;
        value /= 10;
        if value == 0 {
            break;
        }
    }
    out.extend_from_slice(&digits[start..]);
}
