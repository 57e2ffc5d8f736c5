//! Tokenizes the arguments of a beanstalkd command or reply line (protocol 2).

/// A cursor over the arguments of one line.
///
/// The methods consume their token from the front. `None` means that the line is malformed, which
/// for a command is `BAD_FORMAT`.
#[derive(Clone, Copy)]
pub(crate) struct Lexer<'a> {
    rest: &'a [u8],
}

impl<'a> Lexer<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> Self {
        Self { rest }
    }

    /// Skips spaces and parses an unsigned decimal `u64`. A sign is not allowed (protocol 2.2).
    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.skip_spaces();
        self.digits()
    }

    /// Like [`Self::u64`], but fails if the value exceeds `u32::MAX` (protocol 2.2).
    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.u64().and_then(|value| u32::try_from(value).ok())
    }

    /// Parses the bound of `kick` as beanstalkd does: with the rules of C's `strtoul`, truncated to
    /// 32 bits (protocol 2.4).
    pub(crate) fn lenient_u32(&mut self) -> Option<u32> {
        // A line can contain an LF, because only CRLF ends it.
        while let [b' ' | b'\t' | b'\n' | 0x0B | 0x0C, rest @ ..] = self.rest {
            self.rest = rest;
        }
        let negative = match self.rest {
            [sign @ (b'+' | b'-'), rest @ ..] => {
                self.rest = rest;
                *sign == b'-'
            }
            _ => false,
        };
        let value = self.digits()?;
        Some(if negative {
            value.wrapping_neg()
        } else {
            value
        } as u32)
    }

    /// Skips spaces and consumes the longest run of characters that a tube name allows. Only
    /// `pause-tube` parses names this way.
    pub(crate) fn tube_name(&mut self) -> &'a [u8] {
        self.skip_spaces();
        let end = self
            .rest
            .iter()
            .position(|byte| !trellis_types::TubeName::allows(*byte))
            .unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        name
    }

    /// Fails if any input remains, even a space.
    pub(crate) fn expect_end(&self) -> Option<()> {
        self.rest.is_empty().then_some(())
    }

    fn skip_spaces(&mut self) {
        while let [b' ', rest @ ..] = self.rest {
            self.rest = rest;
        }
    }

    fn digits(&mut self) -> Option<u64> {
        let mut value = 0u64;
        let mut has_digits = false;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            value = value
                .checked_mul(10)?
                .checked_add(u64::from(digit - b'0'))?;
            has_digits = true;
            self.rest = rest;
        }
        has_digits.then_some(value)
    }
}
