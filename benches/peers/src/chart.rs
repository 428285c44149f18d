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
/// Leaves room for "at least 10,000 ms" after the longest bar.
const WIDTH: u32 = 520;
const LINE: i32 = 19;
/// The position where bars begin, and the length of the longest.
const BARS: i32 = 210;
const LONGEST: f64 = 170.0;

// Both greys are as far from white as from the background of dark pages.
const TEXT: RGBColor = RGBColor(118, 124, 134);
const OTHERS: RGBColor = RGBColor(140, 150, 165);
const OWN: RGBColor = RGBColor(224, 108, 30);

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub(crate) struct Panel {
    pub(crate) title: String,
    /// Where it was measured, such as "Redis".
    pub(crate) place: String,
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
    let height = |row: &[Panel]| {
        row.iter()
            .map(|panel| (panel.bars.len() + 4) * LINE.unsigned_abs() as usize)
            .max()
            .unwrap_or_default()
    };
    let total: usize = panels.chunks(COLUMNS).map(height).sum();
    let path = directory.join("overview.svg");
    let picture =
        SVGBackend::new(&path, (WIDTH * u32::try_from(COLUMNS)?, u32::try_from(total)?)).into_drawing_area();
    let mut rest = picture.clone();
    for row in panels.chunks(COLUMNS) {
        let (top, below) = rest.split_vertically(u32::try_from(height(row))?);
        for (area, panel) in top.split_evenly((1, COLUMNS)).iter().zip(row) {
            draw(area, panel)?;
        }
        rest = below;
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
    text(
        (10, LINE * 2),
        15,
        HPos::Left,
        format!("{}: {}; {better} is better", panel.place, measure.title()),
    )?;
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
