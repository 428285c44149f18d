//! Draws panels of bars, all in one picture.
//!
//! The picture has no background, and its colours are readable on a light and on a dark page.

use std::path::Path;

use lockattr_peers::Failure;
use plotters::coord::Shift;
use plotters::prelude::{DrawingArea, IntoDrawingArea as _, RGBColor, Rectangle, SVGBackend, Text};
use plotters::style::text_anchor::{HPos, Pos, VPos};
use plotters::style::{Color as _, IntoFont as _};

use crate::figure::Figure;
use crate::libraries::OURS;
use crate::measure::Measure;
use crate::results::Row;

const COLUMNS: usize = 2;
const WIDTH: u32 = 460;
const LINE: i32 = 19;
/// The position where bars begin, and the length of the longest.
const BARS: i32 = 200;
const LONGEST: f64 = 180.0;

// Both greys are as far from white as from the background of dark pages.
const TEXT: RGBColor = RGBColor(118, 124, 134);
const OTHERS: RGBColor = RGBColor(140, 150, 165);
const OWN: RGBColor = RGBColor(224, 108, 30);

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(crate) struct Panel {
    pub(crate) title: String,
    pub(crate) measure: Measure,
    pub(crate) bars: Vec<Bar>,
}

pub(crate) struct Bar {
    label: String,
    pub(crate) figure: Figure,
    is_ours: bool,
}

impl Bar {
    pub(crate) fn of(label: String, row: &Row, measure: Measure) -> Option<Self> {
        Some(Self { label, figure: row.figure(measure)?, is_ours: row.library == OURS })
    }
}

pub(crate) fn write(panels: &[Panel], directory: &Path) -> Result<(), Failure> {
    let Some(lines) = panels.iter().map(|panel| panel.bars.len() + 4).max() else { return Ok(()) };
    // The two panels of a workload share a row.
    let mut panels: Vec<_> = panels.chunk_by(|one, next| one.title == next.title).collect();
    panels.sort_by_key(|workload| workload.len() < COLUMNS);
    let panels: Vec<_> = panels.into_iter().flatten().collect();
    let height = u32::try_from(lines)? * LINE.unsigned_abs();
    let rows = panels.len().div_ceil(COLUMNS);
    let size = (WIDTH * u32::try_from(COLUMNS)?, height * u32::try_from(rows)?);
    let path = directory.join("overview.svg");
    let picture = SVGBackend::new(&path, size).into_drawing_area();
    for (area, panel) in picture.split_evenly((rows, COLUMNS)).iter().zip(panels) {
        draw(area, panel)?;
    }
    picture.present()?;
    // rustdoc copies no images, so `src/guide.rs` overrides the page's link with this one.
    let encoded = data_encoding::BASE64.encode(&std::fs::read(&path)?);
    let link = format!("[overview]: data:image/svg+xml;base64,{encoded}\n");
    Ok(std::fs::write(path.with_extension("link"), link)?)
}

fn draw(area: &Area<'_>, panel: &Panel) -> Result<(), Failure> {
    let text = |at: (i32, i32), size: i32, side: HPos, text: String| {
        let style = ("sans-serif", size).into_font().color(&TEXT).pos(Pos::new(side, VPos::Center));
        area.draw(&Text::new(text, at, style))
    };
    let measure = panel.measure;
    let better = if measure.more_is_better() { "longer" } else { "shorter" };
    text((10, LINE), 18, HPos::Left, panel.title.clone())?;
    text((10, LINE * 2), 15, HPos::Left, format!("{}; {better} is better", measure.title()))?;
    let longest = panel.bars.iter().map(|bar| bar.figure.median).fold(0.0, f64::max);
    for (line, bar) in (3..).zip(&panel.bars) {
        let y = line * LINE;
        #[expect(clippy::cast_possible_truncation, reason = "a bar is a few hundred points long")]
        let end = BARS + (LONGEST * bar.figure.median / longest) as i32;
        let colour = if bar.is_ours { OWN } else { OTHERS };
        area.draw(&Rectangle::new([(BARS, y - 6), (end.max(BARS + 1), y + 6)], colour.filled()))?;
        text((BARS - 6, y), 15, HPos::Right, bar.label.clone())?;
        text((end + 5, y), 15, HPos::Left, bar.figure.rounded())?;
    }
    Ok(())
}
