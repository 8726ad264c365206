//! Draws the flame graph, with a colour for each origin of code.

use inferno::flamegraph::color::{BackgroundColor, Color, PaletteMap};
use inferno::flamegraph::{self, Direction, Options, TextTruncateDirection};

use super::frame::Code;
use super::stacks::Stacks;
use crate::cli::exit::{Exit, Failure};

const LEGEND: &str = "green: broker, blue: libraries, orange: kernel, grey: thread";

const THREAD: Color = Color::new(205, 205, 205);

pub(super) fn draw(stacks: &Stacks, pid: u32) -> Result<Vec<u8>, Failure> {
    let (mut palette, mut lines) = (PaletteMap::default(), Vec::new());
    // The root frame has no name.
    palette.insert("", THREAD);
    for (thread, frames, samples) in stacks.without_wrappers() {
        palette.insert(thread, THREAD);
        let mut labels = vec![thread];
        for frame in frames {
            palette.insert(&frame.label, colour(frame.code, &frame.label));
            labels.push(&frame.label);
        }
        lines.push(format!("{} {samples}", labels.join(";")));
    }
    let mut options = Options::default();
    options.title = format!("CPU time of process {pid} by thread");
    options.subtitle = Some(LEGEND.to_owned());
    options.palette_map = Some(&mut palette);
    options.text_truncate_direction = TextTruncateDirection::Right;
    options.bgcolors = Some(BackgroundColor::Flat(Color::new(255, 255, 255)));
    options.min_width = 0.1;
    // The threads are at the top, so that they are visible however deep the stacks are.
    options.direction = Direction::Inverted;
    let mut svg = Vec::new();
    flamegraph::from_lines(&mut options, lines.iter().map(String::as_str), &mut svg)
        .map_err(|error| Failure::new(Exit::Other, format!("cannot draw the graph: {error}")))?;
    Ok(svg)
}

/// The shade depends on the name, so that neighbouring frames differ.
fn colour(code: Code, label: &str) -> Color {
    let shade = label.bytes().fold(0_u8, u8::wrapping_add) % 8 * 6;
    let [r, g, b] = match code {
        Code::Broker => [110 + shade, 195 + shade / 2, 110 + shade],
        Code::Library => [125 + shade, 175 + shade, 245],
        Code::Kernel => [250, 160 + shade, 80 + shade],
    };
    Color { r, g, b }
}
