//! Draws the throughput: a panel for writes and one for reads, with a bar for each load and system.

use std::error::Error;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::period::Kind;
use crate::table::Row;

const SIZE: (u32, u32) = (900, 360);
/// From the Okabe-Ito palette, which readers with color blindness can tell apart.
const COLORS: [RGBColor; 3] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0), RGBColor(0, 158, 115)];

/// The room for the bars of one load, in half widths of a bar, and where its label is.
const GROUP: i32 = 8;
const CENTER: i32 = GROUP / 2;

/// Writes the chart to `path` as SVG.
pub fn draw(path: &Path, rows: &[Row]) -> Result<(), Box<dyn Error>> {
    let mut svg = String::new();
    draw_to(&mut svg, rows)?;
    Ok(std::fs::write(path, svg)?)
}

fn draw_to(svg: &mut String, rows: &[Row]) -> Result<(), Box<dyn Error>> {
    let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    let (left, right) = area.split_horizontally(SIZE.0 * 5 / 8);
    draw_panel(&left, "Durable transfers", rows, Kind::Writes)?;
    draw_panel(&right, "Linearizable reads", rows, Kind::Reads)?;
    Ok(area.present()?)
}

fn draw_panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    title: &str,
    rows: &[Row],
    kind: Kind,
) -> Result<(), Box<dyn Error>> {
    let rows: Vec<_> = rows.iter().filter(|row| row.scenario.kind == kind).collect();
    let Some(first) = rows.first() else { return Ok(()) };
    let highest = rows.iter().flat_map(|row| &row.figures).map(|it| it.medians.per_second).fold(1.0, f64::max);
    let width = GROUP * rows.len() as i32;
    let label = |x: &i32| match x % GROUP {
        CENTER => rows[(x / GROUP) as usize].scenario.clients_name(),
        _ => String::new(),
    };

    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 20))
        .margin(16)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(0..width, 0.0..highest / 1e3 * 1.1)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .label_style(("sans-serif", 14))
        .disable_x_mesh()
        .axis_style(TRANSPARENT)
        .x_labels(width as usize + 1)
        .x_label_formatter(&label)
        .y_label_formatter(&|thousands| format!("{thousands:.0}"))
        .x_desc("clients")
        .y_desc("thousands per second")
        .draw()?;

    for (system, (figures, color)) in first.figures.iter().zip(COLORS).enumerate() {
        let bars = rows.iter().zip(0..).map(|(row, group)| {
            let left = GROUP * group + 1 + 2 * system as i32;
            Rectangle::new([(left, 0.0), (left + 2, row.figures[system].medians.per_second / 1e3)], color.filled())
        });
        let key = move |(x, y)| Rectangle::new([(x, y - 6), (x + 12, y + 6)], color.filled());
        chart.draw_series(bars)?.label(figures.system).legend(key);
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperLeft).label_font(("sans-serif", 15)).background_style(WHITE).draw()?;
    Ok(())
}
