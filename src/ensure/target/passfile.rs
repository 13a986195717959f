//! The password file of `libpq`: lines of `HOST:PORT:DATABASE:USER:PASSWORD`, where `*` matches
//! anything and a backslash escapes the next character.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use super::params::read_file;

/// The content of a password file.
#[derive(Default)]
pub(super) struct Passfile(Vec<u8>);

impl Passfile {
    /// Reads it; a missing file is empty. The error says why a file that exists is not used.
    pub fn read(path: &Path) -> Result<Self, String> {
        let Ok(file) = std::fs::metadata(path) else { return Ok(Self::default()) };
        let unused = |why: String| format!("password file {} is not used: {why}", path.display());
        if file.permissions().mode() & 0o077 != 0 {
            return Err(unused(
                "it has group or world access; chmod 0600 corrects that".to_owned(),
            ));
        }
        read_file(path).map(Self).map_err(|error| unused(error.to_string()))
    }

    /// The password of the first line that matches host, port, database and user.
    pub fn password(&self, wanted: [&str; 4]) -> Option<Vec<u8>> {
        let lines = self.0.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
        lines.map(|line| line.strip_suffix(b"\r").unwrap_or(line)).find_map(|mut line| {
            for value in wanted {
                let (field, rest) = next_field(line);
                if !line.starts_with(b"*:") && field != value.as_bytes() {
                    return None;
                }
                line = rest?;
            }
            Some(next_field(line).0)
        })
    }
}

/// The first field without its escapes, and the text after its colon.
fn next_field(line: &[u8]) -> (Vec<u8>, Option<&[u8]>) {
    let (mut field, mut bytes) = (Vec::new(), line.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b':' => return (field, Some(bytes.as_slice())),
            b'\\' => field.push(*bytes.next().unwrap_or(byte)),
            _ => field.push(*byte),
        }
    }
    (field, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_line_counts() {
        let lines =
            "#h:*:*:*:no\nh:1:d\nh:1:d:u:a\\:b\\\\:rest\r\n\\:\\:1:*:*:*:six\n*:*:*:u:any\n";
        let file = Passfile(lines.into());
        assert_eq!(file.password(["h", "1", "d", "u"]), Some(b"a:b\\".to_vec()));
        assert_eq!(file.password(["::1", "1", "d", "x"]), Some(b"six".to_vec()));
        assert_eq!(file.password(["h", "2", "d", "u"]), Some(b"any".to_vec()));
        assert_eq!(file.password(["#h", "1", "d", "x"]), None);
    }
}
