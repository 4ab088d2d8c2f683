//! Puts the terminal into raw mode on the alternate screen for `nokv top`. Dropping the guard restores it,
//! also after a panic.

use std::io::{self, BufWriter, Stdout, Write, stdout};

use crossterm::style::{Attribute, Print, SetAttribute};
use crossterm::terminal::{
    BeginSynchronizedUpdate, Clear, ClearType, EndSynchronizedUpdate, EnterAlternateScreen,
    LeaveAlternateScreen, disable_raw_mode, enable_raw_mode, size,
};
use crossterm::{cursor, queue};

use super::{Line, Style};

pub(super) struct Terminal(BufWriter<Stdout>);

impl Terminal {
    pub fn open() -> io::Result<Self> {
        enable_raw_mode()?;
        let mut terminal = Self(BufWriter::new(stdout()));
        queue!(terminal.0, EnterAlternateScreen, cursor::Hide)?;
        terminal.0.flush()?;
        Ok(terminal)
    }

    /// Draws the result of `lines`, which receives the terminal's columns and rows.
    pub fn draw(&mut self, lines: impl FnOnce(usize, usize) -> Vec<Line>) -> io::Result<()> {
        let (columns, rows) = size()?;
        let out = &mut self.0;
        queue!(out, BeginSynchronizedUpdate, Clear(ClearType::All))?;
        for ((text, style), row) in lines(columns.into(), rows.into()).iter().zip(0..rows) {
            let attribute = match style {
                Style::Plain => Attribute::Reset,
                Style::Title => Attribute::Bold,
                Style::Alarm => Attribute::Reverse,
            };
            let attribute = SetAttribute(attribute);
            let reset = SetAttribute(Attribute::Reset);
            queue!(out, cursor::MoveTo(0, row), attribute, Print(text), reset)?;
        }
        queue!(out, EndSynchronizedUpdate)?;
        out.flush()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // There is nowhere to report an error.
        let _ = queue!(self.0, cursor::Show, LeaveAlternateScreen).and_then(|()| self.0.flush());
        let _ = disable_raw_mode();
    }
}
