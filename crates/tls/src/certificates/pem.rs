//! Repairs PEM text that an editor, a YAML file or an environment variable has reformatted.

/// Removes a byte order mark, indentation and blank lines, converts UTF-16, replaces a literal `\n`
/// or `\r` with a line break, and separates files that were joined without one.
pub fn normalize_pem(file: &[u8]) -> Vec<u8> {
    // PEM is ASCII, so UTF-16 differs only by its zero bytes and its byte order mark.
    let ascii = file.iter().filter(|byte| (1..0x80).contains(*byte));
    let text: String = ascii.map(|byte| char::from(*byte)).collect();
    let text = text.replace("\\r", "\n").replace("\\n", "\n");
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ");
    let text: String = text
        .split_inclusive("-----END ")
        .enumerate()
        .map(end_line)
        .collect();
    let lines = text.split(['\r', '\n']).map(str::trim);
    let lines = lines.filter(|line| !line.is_empty());
    lines
        .flat_map(|line| [line, "\n"])
        .collect::<String>()
        .into_bytes()
}

/// Ends the line after the closing dashes of an end marker, because the next file may begin with a
/// comment. `part` follows an `-----END ` unless it is the first.
fn end_line((index, part): (usize, &str)) -> String {
    match index {
        0 => part.to_owned(),
        _ => part.replacen("-----", "-----\n", 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_joined_without_a_line_break_are_separated() {
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----";
        for (start, expected) in [
            ("", ""),
            (" ", ""),
            ("\u{feff}", ""),
            ("subject=a\n", "subject=a\n"),
        ] {
            let joined = normalize_pem(format!("{pem}{start}{pem}").as_bytes());
            assert_eq!(joined, format!("{pem}\n{expected}{pem}\n").as_bytes());
        }
    }

    #[test]
    fn reformatted_files_are_restored() {
        let pem = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        let utf16 = format!("\u{feff}{pem}");
        for reformatted in [
            format!("\u{feff}{}", pem.replace('\n', "\r\n")).into_bytes(),
            format!("    {}", pem.replace('\n', "\n    ")).into_bytes(),
            pem.replace('\n', "\\n").into_bytes(),
            utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            utf16.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(normalize_pem(&reformatted), pem.as_bytes());
        }
    }
}
