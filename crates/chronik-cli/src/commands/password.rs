//! Reads a new password from a prompt, standard input, a file or a variable. No message contains the password.

use std::io::{self, IsTerminal as _, Read};

use chronik_security::Secret;
use chronik_types::text::decode_unicode;
use clap::Args;

use crate::error::CliError;
use crate::output::note;

/// The maximum size of a password file or of standard input.
const INPUT_BYTES_MAX: usize = 16 * 1024;

/// The source of a password.
#[derive(Debug, Args)]
#[group(multiple = false)]
pub(crate) struct PasswordSource {
    /// Read the password from standard input, which is the default without a terminal.
    #[arg(long = "password-stdin")]
    stdin: bool,
    /// Read the password from this file.
    #[arg(long = "password-file", value_name = "FILE")]
    file: Option<String>,
    /// Read the password from the environment variable with this name.
    #[arg(long = "password-env", value_name = "VARIABLE")]
    variable: Option<String>,
    /// Use this password, which other local users can see in the process list.
    #[arg(short = 'p', long = "password", alias = "new-password", value_name = "TEXT", allow_hyphen_values = true, value_parser = secret)]
    text: Option<Secret>,
}

#[expect(clippy::unnecessary_wraps, reason = "clap requires a Result")]
fn secret(text: &str) -> Result<Secret, String> {
    Ok(text.into())
}

impl PasswordSource {
    /// Returns whether an option names the source.
    pub(crate) const fn is_named(&self) -> bool {
        self.stdin || self.file.is_some() || self.variable.is_some() || self.text.is_some()
    }

    /// Returns whether reading the password would prompt for it.
    pub(crate) fn prompts(&self) -> bool {
        self.file.as_deref().is_none_or(|path| path == "-")
            && self.variable.is_none()
            && self.text.is_none()
            && io::stdin().is_terminal()
    }

    pub(crate) fn read(&self, user: &str) -> Result<Secret, CliError> {
        let text = if self.prompts() {
            prompt(user)?
        } else if let Some(text) = &self.text {
            note("--password is visible in the process list and the shell history; prefer --password-stdin");
            text.expose().to_owned()
        } else if let Some(name) = &self.variable {
            // The name is not shown, in case the shell replaced it with the password.
            std::env::var(name).map_err(|_| {
                usage("--password-env does not name an exported UTF-8 variable; give the name without '$'")
            })?
        } else if let Some(path) = self.file.as_deref().filter(|path| *path != "-") {
            #[expect(clippy::disallowed_methods, reason = "the user names this file")]
            let file = std::fs::File::open(path);
            file.and_then(decode).map_err(|source| CliError::File { path: path.to_owned(), source })?
        } else {
            decode(io::stdin())
                .map_err(|source| CliError::File { path: "standard input".to_owned(), source })?
        };
        let password = single_line(&text).map_err(usage)?;
        if password.trim() != password {
            note("the password begins or ends with white space, which is part of it");
        }
        Ok(password.into())
    }
}

fn usage(message: &str) -> CliError {
    CliError::Usage(message.to_owned())
}

fn prompt(user: &str) -> Result<String, CliError> {
    let ask = |label: String| {
        rpassword::prompt_password(label)
            .map_err(|source| CliError::File { path: "the terminal".to_owned(), source })
    };
    let password = ask(format!("New password for {}: ", crate::output::clean(user)))?;
    if password == ask("Repeat the password: ".to_owned())? {
        Ok(password)
    } else {
        Err(usage("nothing was changed: the passwords do not match"))
    }
}

pub(super) fn decode(input: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    input.take(INPUT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > INPUT_BYTES_MAX {
        return Err(io::Error::other(format!("a password must not exceed {INPUT_BYTES_MAX} bytes")));
    }
    // The decoder's own message would show a byte of the password.
    decode_unicode(&bytes)
        .map_err(|_| io::Error::other("the password is neither UTF-8 nor UTF-16; save it as UTF-8"))
}

/// Removes the byte order mark and the line endings that editors and shells add.
pub(super) fn single_line(text: &str) -> Result<&str, &'static str> {
    let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    if line.is_empty() {
        Err("the password is empty; provide it on standard input, or use --password-file or --password-env")
    } else if line.contains(['\r', '\n', '\0']) {
        Err("the password has several lines or a NUL character; provide only the password, on one line")
    } else {
        Ok(line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_and_line_ending_do_not_change_the_password() {
        let utf16: Vec<u8> = "\u{feff}pä ss\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in ["pä ss".as_bytes(), "pä ss\n\n".as_bytes(), "\u{feff}pä ss\r\n".as_bytes(), &utf16] {
            assert_eq!(single_line(&decode(bytes).unwrap()), Ok("pä ss"));
        }
    }

    #[test]
    fn unusable_input_is_rejected() {
        for text in ["", "\r\n", "\u{feff}", "a\nb", "\na", "abc\0"] {
            single_line(text).unwrap_err();
        }
        assert!(!decode(&b"gr\xf6n"[..]).unwrap_err().to_string().contains("f6"));
        decode(io::repeat(b'a')).unwrap_err();
    }
}
