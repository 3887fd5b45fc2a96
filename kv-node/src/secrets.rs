//! Keeping credentials out of error messages, which end up in logs.

/// Replaces the credentials in each word like `s3://KEY:SECRET@bucket` or `user:password@host`.
pub(crate) fn hidden(text: &str) -> String {
    let hide = |word: &str| {
        let (credentials, address) =
            word.rsplit_once('@').filter(|(before, _)| before.contains(':'))?;
        let quote = credentials.len() - credentials.trim_start_matches(['\'', '"', '`']).len();
        Some(format!("{}***@{address}", &credentials[..quote]))
    };
    text.split_inclusive(char::is_whitespace)
        .map(|word| hide(word).unwrap_or_else(|| word.to_owned()))
        .collect()
}

/// Like [`clap::Error::print`].
pub(crate) fn print(error: &clap::Error) {
    let text = error.to_string();
    if error.use_stderr() && hidden(&text) != text {
        eprint!("{}", hidden(&text));
    } else {
        _ = error.print();
    }
}
