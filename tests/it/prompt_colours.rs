//! Tests the colours and the grey text of the prompt on a terminal. `docs/pictures` also saves that screen as
//! the manual's picture.

use std::fmt::Write as _;

use crate::support::terminal::Terminal;
use crate::transcripts::Stage;

const COLUMNS: u16 = 92;
const ROWS: u16 = 30;
/// The size of a character in the picture, and the margin, in pixels.
const CELL: (f32, f32) = (8.4, 19.0);
const MARGIN: f32 = 14.0;
/// The terminal's colours 0 to 8, and the colour of ordinary text.
const PALETTE: [&str; 9] =
    ["#1e1e2e", "#f38ba8", "#a6e3a1", "#f9e2af", "#89b4fa", "#f5c2e7", "#94e2d5", "#cdd6f4", "#7f849c"];
const TEXT: &str = PALETTE[7];
const GREEN: u8 = 2;
const BLUE: u8 = 4;
const GREY: u8 = 8;

fn parsed(terminal: &Terminal) -> vt100::Parser {
    let mut parser = crate::support::terminal::empty_screen(ROWS, COLUMNS);
    parser.process(terminal.text().as_bytes());
    parser
}

/// Returns the characters of the cursor's row that have this colour.
fn in_color(terminal: &Terminal, color: u8) -> String {
    let parser = parsed(terminal);
    let cells =
        (0..COLUMNS).filter_map(|column| parser.screen().cell(parser.screen().cursor_position().0, column));
    cells.filter(|cell| cell.fgcolor() == vt100::Color::Idx(color)).map(|cell| cell.contents()).collect()
}

#[test]
fn the_prompt_highlights_hints_and_suggests_from_its_history() {
    let stage = Stage::empty();
    let (inventory, state) = (stage.inventory().display().to_string(), stage.state().display().to_string());
    let environment = [("DKC_INVENTORY", inventory.as_str()), ("XDG_STATE_HOME", &state), ("NO_COLOR", "")];
    let mut terminal =
        Terminal::start_wide(COLUMNS, &[env!("CARGO_BIN_EXE_dkc"), "playground"], &environment);
    terminal.prompt().line("hset user:1 name Ann city Oslo").prompt();
    // A second letter would leave the text unchanged, so the test could not wait for it.
    terminal
        .type_text("h")
        .expect_screen("city Oslo\n(integer) 2\n(dkc play:c0 {default}) hset user:1 name Ann city Oslo");
    assert_eq!(in_color(&terminal, GREY), "set user:1 name Ann city Oslo");
    // The right arrow accepts the suggestion.
    terminal.type_text("\x1b[C\r").expect("(integer) 0").prompt();

    // Ctrl-L clears the screen.
    terminal.type_text("\x0c");
    for line in ["status c0", "hgetall user:1", "where user:1", "stop servr 1"] {
        terminal.line(line).prompt();
    }
    terminal.type_text("replace c0-1 ").expect_screen("replace c0-1 HOST:PORT");
    let [blue, green, grey] = [BLUE, GREEN, GREY].map(|color| in_color(&terminal, color));
    assert_eq!((&blue[..], &green[..], grey.split(' ').next()), ("replace", "c0-1", Some("HOST:PORT")));
    if let Some(directory) = std::env::var_os("PICTURES") {
        std::fs::write(std::path::Path::new(&directory).join("prompt.svg"), svg(parsed(&terminal).screen()))
            .unwrap();
    }
    terminal.type_text("\x03").prompt().line("quit");
    assert_eq!(terminal.ends(), 0);
}

/// Draws the screen down to the cursor. Each word has its own position, so any monospace font keeps the
/// columns.
fn svg(screen: &vt100::Screen) -> String {
    let rows = screen.cursor_position().0 + 1;
    let (width, height) =
        (f32::from(COLUMNS) * CELL.0 + 2.0 * MARGIN, f32::from(rows) * CELL.1 + 2.0 * MARGIN);
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{height:.0}\" \
         font-family=\"monospace\" font-size=\"14\">\n<rect width=\"100%\" height=\"100%\" rx=\"8\" fill=\"{}\"/>\n",
        PALETTE[0]
    );
    for row in 0..rows {
        let cells: Vec<_> =
            (0..COLUMNS).filter_map(|column| Some((column, screen.cell(row, column)?))).collect();
        let is_blank = |cell: &vt100::Cell| cell.contents().trim().is_empty();
        let words = cells.chunk_by(|(_, a), (_, b)| a.fgcolor() == b.fgcolor() && is_blank(a) == is_blank(b));
        for word in words.filter(|word| !is_blank(word[0].1)) {
            let fill = match word[0].1.fgcolor() {
                vt100::Color::Idx(index) => PALETTE.get(usize::from(index)).copied().unwrap_or(TEXT),
                _ => TEXT,
            };
            let letters: String = word.iter().map(|(_, cell)| cell.contents()).collect();
            let letters = letters.replace('&', "&amp;").replace('<', "&lt;");
            let (x, y) = (MARGIN + f32::from(word[0].0) * CELL.0, MARGIN + f32::from(row) * CELL.1 + 14.0);
            writeln!(text, "<text x=\"{x:.1}\" y=\"{y:.0}\" fill=\"{fill}\">{letters}</text>").unwrap();
        }
    }
    text + "</svg>\n"
}
