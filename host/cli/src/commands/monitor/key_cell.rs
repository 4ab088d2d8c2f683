//! Shows a key in a table of `nokv hot`, `stats` or `top`. Widths are in terminal columns.

use unicode_width::UnicodeWidthChar;

use crate::output::units::clip;

/// Further combining marks on one letter are escaped. They take no column, so nothing else would limit them.
const MARKS_MAX: usize = 4;

/// As [`clip`], but a key in UTF-8 keeps its letters and digits, with their combining marks.
pub(super) fn key_cell(key: &[u8], width: usize) -> String {
    let text = match std::str::from_utf8(key) {
        Ok(text) if !text.is_ascii() => text,
        _ => return clip(key, width),
    };

    let mut cell = String::new();
    let mut marks_left = 0;
    for character in text.chars() {
        if character.is_alphanumeric() && character.width() != Some(0) {
            marks_left = MARKS_MAX;
            cell.push(character);
        } else if marks_left > 0 && is_visible_mark(character) {
            marks_left -= 1;
            cell.push(character);
        } else {
            marks_left = 0;
            cell.push_str(&clip(character.to_string().as_bytes(), usize::MAX));
        }
        if width_of(&cell) > width {
            truncate(&mut cell, width.saturating_sub(2));
            cell.push_str("..");
            break;
        }
    }
    cell
}

/// Escapes the characters that show nothing or change the direction of a line.
#[cfg(feature = "cluster")]
pub(crate) fn with_invisible_escaped(text: &str) -> String {
    let spelled = |character: char| match character.width() {
        Some(0) | None if !is_visible_mark(character) => clip(character.to_string().as_bytes(), usize::MAX),
        _ => character.to_string(),
    };
    text.chars().map(spelled).collect()
}

fn is_visible_mark(character: char) -> bool {
    // Unicode's default ignorable code points, such as bidi overrides and variation selectors.
    let is_ignorable = matches!(
        u32::from(character),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f | 0x200b..=0x200f | 0x202a..=0x202e
            | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f | 0xfeff | 0xffa0 | 0xfff0..=0xfff8 | 0x1bca0..=0x1bca3
            | 0x1d173..=0x1d17a | 0xe0000..=0xe0fff
    );
    // The other format characters that take no column.
    let is_format = matches!(u32::from(character), 0x605 | 0x70f | 0x890..=0x891 | 0x8e2);
    character.width() == Some(0) && !is_ignorable && !is_format
}

fn width_of(text: &str) -> usize {
    text.chars().filter_map(UnicodeWidthChar::width).sum()
}

/// Appends spaces up to `width`.
pub(super) fn padded(text: &str, width: usize) -> String {
    let spaces = " ".repeat(width.saturating_sub(width_of(text)));
    format!("{text}{spaces}")
}

/// Removes the characters beyond `width`.
pub(super) fn truncate(text: &mut String, width: usize) {
    while width_of(text) > width {
        text.pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_keep_their_combining_marks() {
        for word in ["cafe\u{301}", "नमस्ते", "น้ำ", "ที่"] {
            assert_eq!(key_cell(word.as_bytes(), 20), word);
        }
    }

    #[test]
    fn control_bidi_and_invisible_characters_are_escaped() {
        for character in [
            '\u{1b}',
            '\u{9b}',
            '\u{ad}',
            '\u{605}',
            '\u{61c}',
            '\u{200b}',
            '\u{200f}',
            '\u{202e}',
            '\u{2066}',
            '\u{fe0f}',
            '\u{feff}',
            '\u{e0041}',
        ] {
            assert!(key_cell(format!("a{character}").as_bytes(), 20).is_ascii(), "{character:?}");
        }
    }

    #[test]
    fn long_keys_are_cut_to_the_width() {
        assert_eq!(key_cell("中".repeat(9).as_bytes(), 7), "中中..");
        let marks = "\u{301}".repeat(999);
        assert!(key_cell(format!("a{marks}").as_bytes(), 20).len() < 40);
    }
}
