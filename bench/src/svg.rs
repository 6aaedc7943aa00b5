//! The elements of the charts that are drawn without a library.

/// Returns a document with a white background, which is also readable on a dark page.
pub fn document(width: usize, height: usize, body: &str) -> String {
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" rx="6" fill="white"/>
{body}</svg>
"#
    )
}

/// Returns a line of text. `content` may contain markup.
pub fn text(x: usize, y: usize, content: &str) -> String {
    format!("<text x=\"{x}\" y=\"{y}\">{content}</text>\n")
}
