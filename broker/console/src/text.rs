//! Renders user-supplied text safely.
//!
//! Markup is escaped, as everywhere in the console. Text direction is isolated, and invisible or reordering characters
//! are replaced by their code points.

use maud::{Html, html};

/// Renders text on one line.
pub fn text(text: &str) -> Html {
    html! { bdi { (reveal_hidden(text, "")) } }
}

/// Renders multi-line text for a `pre` element.
pub fn lines(text: &str) -> Html {
    reveal_hidden(&text.replace("\r\n", "\n"), "\n\t")
}

/// Formats text for places that allow no markup, such as a title.
pub fn plain(text: &str) -> String {
    let shown = text.chars().map(|character| match is_hidden(character) {
        true => code_point(character),
        false => character.to_string(),
    });
    shown.collect()
}

/// Renders `text` with hidden characters replaced by their code points, except those in `kept`.
fn reveal_hidden(text: &str, kept: &str) -> Html {
    let is_named = |character: char| is_hidden(character) && !kept.contains(character);
    html! {
        @for piece in text.split_inclusive(is_named) {
            @match piece.chars().next_back().filter(|letter| is_named(*letter)) {
                Some(letter) => { (piece[..piece.len() - letter.len_utf8()]) span.hidden { (code_point(letter)) } },
                None => (piece),
            }
        }
    }
}

fn code_point(character: char) -> String {
    format!("U+{:04X}", u32::from(character))
}

/// Returns whether a character is a control, reordering or zero-width character. Joiners are exempt: some scripts need
/// them.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{61c}'
                | '\u{200b}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_text_is_escaped() {
        let shown = |typed| text(typed).into_string();
        assert_eq!(shown("a<b>&\"c\""), "<bdi>a&lt;b&gt;&amp;&quot;c&quot;</bdi>");
        assert_eq!(shown("שלום"), "<bdi>שלום</bdi>");
        let hidden = |name| format!("<bdi>a<span class=\"hidden\">{name}</span>b</bdi>");
        for (typed, name) in [("a\0b", "U+0000"), ("a\nb", "U+000A"), ("a\u{202e}b", "U+202E")] {
            assert_eq!(shown(typed), hidden(name));
        }
        assert_eq!(plain("a\u{202e}<"), "aU+202E<");
    }

    #[test]
    fn bodies_keep_their_line_breaks() {
        let shown = lines("a\r\n\tb\rc").into_string();
        assert_eq!(shown, "a\n\tb<span class=\"hidden\">U+000D</span>c");
    }
}
