//! Draws throughput against the number of clients on shared connections: one panel for writes, one for reads, and a line for each system.

use std::error::Error;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::comparison::Kind;
use crate::table::Table;

const SIZE: (u32, u32) = (900, 360);
/// From the Okabe-Ito palette, which readers with color blindness can tell apart.
const COLORS: [RGBColor; 4] =
    [RGBColor(0, 114, 178), RGBColor(213, 94, 0), RGBColor(0, 158, 115), RGBColor(204, 121, 167)];

/// Writes the chart to `path` as SVG.
pub fn draw(path: &Path, table: &Table) -> Result<(), Box<dyn Error>> {
    let mut svg = String::new();
    draw_to(&mut svg, table)?;
    Ok(std::fs::write(path, svg)?)
}

fn draw_to(svg: &mut String, table: &Table) -> Result<(), Box<dyn Error>> {
    let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    let (left, right) = area.split_horizontally(SIZE.0 / 2);
    draw_panel(&left, "Durable writes", table, Kind::Writes)?;
    draw_panel(&right, "Linearizable reads", table, Kind::Reads)?;
    Ok(area.present()?)
}

fn draw_panel(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    title: &str,
    table: &Table,
    kind: Kind,
) -> Result<(), Box<dyn Error>> {
    let rows: Vec<_> =
        table.rows().iter().filter(|row| row.scenario.kind == kind && !row.scenario.is_separate).collect();
    let highest = rows.iter().flat_map(|row| &row.throughputs).copied().fold(1.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 20))
        .margin(16)
        .x_label_area_size(44)
        .y_label_area_size(56)
        .build_cartesian_2d(0..rows.len().max(2) - 1, 0.0..highest / 1e3 * 1.1)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .label_style(("sans-serif", 15))
        .x_label_formatter(&|index| rows.get(*index).map(|row| row.scenario.clients.to_string()).unwrap_or_default())
        .y_label_formatter(&|thousands| format!("{thousands:.0}"))
        .x_desc("clients")
        .y_desc("thousands per second")
        .draw()?;
    for (system, (name, color)) in table.systems().iter().zip(COLORS).enumerate() {
        let style = color.stroke_width(3);
        let points = rows.iter().map(|row| row.throughputs[system] / 1e3).enumerate();
        chart
            .draw_series(LineSeries::new(points, style))?
            .label(*name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperLeft).label_font(("sans-serif", 15)).background_style(WHITE).draw()?;
    Ok(())
}
