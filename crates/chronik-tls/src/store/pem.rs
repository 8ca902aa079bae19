//! PEM text. As in Kafka, line breaks and indentation do not matter, so a block can be the value of a property.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use zeroize::Zeroizing;

use super::{Store, StoredCertificate, StoredKey};
use crate::asn1::{Reader, SEQUENCE};
use crate::error::Problem;

pub(super) fn parse(bytes: &[u8]) -> Result<Store, Problem> {
    // PEM is ASCII, so dropping the other bytes removes a BOM and decodes UTF-16.
    let ascii = bytes.iter().filter(|byte| (1..0x80).contains(*byte)).map(|byte| char::from(*byte));
    let ascii: Zeroizing<String> = Zeroizing::new(ascii.collect());
    // An environment variable may hold line breaks as escape sequences, or keep the backslashes of a properties file.
    let text = Zeroizing::new(ascii.replace("\\n", "\n").replace("\\r", "\n").replace('\\', " "));
    let uncommented = text.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    let text = Zeroizing::new(uncommented.collect::<Vec<_>>().join("\n"));
    let mut store = Store::default();
    for (index, block) in text.split("-BEGIN").skip(1).enumerate() {
        read_block(block, &mut store).ok_or(Problem::Pem(index + 1))?;
    }
    Ok(store)
}

/// Reads the text after a `-BEGIN`. Blocks other than certificates and private keys are skipped.
fn read_block(block: &str, store: &mut Store) -> Option<()> {
    let (label, rest) = block.split_once('-')?;
    let label: String = label.split_whitespace().collect();
    let is_certificate = matches!(label.as_str(), "CERTIFICATE" | "X509CERTIFICATE");
    if !is_certificate && !label.ends_with("PRIVATEKEY") {
        return Some(());
    }
    let body = rest.split_once("-END")?.0.trim_matches('-');
    let (dek_info, body) = match body.split_once("DEK-Info:") {
        Some((_, rest)) => {
            let (cipher, rest) = rest.trim_start().split_once(',')?;
            let (iv, body) = rest.split_once(char::is_whitespace)?;
            (Some((cipher, iv)), body)
        }
        None => (None, body),
    };
    let lines = body.lines().filter(|line| !line.contains(':'));
    let base64: Zeroizing<String> = Zeroizing::new(lines.flat_map(str::split_whitespace).collect());
    let der = Zeroizing::new(STANDARD.decode(base64.as_bytes()).ok()?);
    if is_certificate {
        store.certificates.push(StoredCertificate::plain(Reader(&der).take(SEQUENCE)?.encoded.to_vec()));
    } else if let Some((cipher, iv)) = dek_info {
        let iv = (0..iv.len()).step_by(2).map(|at| u8::from_str_radix(iv.get(at..at + 2)?, 16).ok());
        let iv = iv.collect::<Option<_>>()?;
        store.keys.push(StoredKey::Traditional { cipher: cipher.to_owned(), iv, data: der.to_vec() });
    } else {
        store.keys.push(StoredKey::from_der(&der)?);
    }
    Some(())
}
