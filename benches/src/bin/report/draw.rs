//! A plot of each part, as SVG. It names its run, so that it can be shown alone.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::{
    BLACK, ChartBuilder, Circle, Color, DrawingArea, IntoDrawingArea, IntoLogRange, LineSeries,
    RGBColor, Rectangle, SVGBackend, Text, WHITE,
};

use crate::Part;
use crate::cost::{CLIENTS, HEALTHY, SMALL_FILE};
use crate::measured::Measured;
use crate::page::number;
use crate::programs::{PAUSE, PHASES, WHOLE};
use crate::scale::OPERATIONS;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// Those of Okabe and Ito, which people with colour blindness can tell apart.
const COLOURS: [RGBColor; 6] = [
    RGBColor(86, 180, 233),
    RGBColor(230, 159, 0),
    RGBColor(213, 94, 0),
    RGBColor(0, 114, 178),
    RGBColor(204, 121, 167),
    RGBColor(0, 158, 115),
];
const FONT: (&str, u32) = ("sans-serif", 16);

pub(crate) fn plot(part: Part, measured: &Measured, dir: &Path) -> Result<()> {
    let path = dir.join(part.name()).with_extension("svg");
    let height = if part == Part::Takeover { 640 } else { 365 };
    let whole = SVGBackend::new(&path, (900, height + 55)).into_drawing_area();
    whole.fill(&WHITE)?;
    let (area, foot) = whole.split_vertically(height);
    let run = [measured.run()];
    let versions = measured.versions.chunks(6).map(|some| some.join(", "));
    for (text, line) in run.into_iter().chain(versions).zip(0..) {
        foot.draw(&Text::new(text, (10, 5 + 16 * line), (FONT.0, 13)))?;
    }
    let points = |prefix: &str, column| {
        let point = |row: &str| {
            Some((
                row.strip_prefix(prefix)?.parse().ok()?,
                measured.median(row, column)?,
            ))
        };
        measured
            .names()
            .filter_map(point)
            .filter(|(_, y)| *y > 0.0)
            .collect()
    };
    let away = "ms without service: the bar is the median, each dot a run";
    match part {
        Part::Takeover => bars(&area, measured, &PHASES.map(|(phase, _)| phase), away)?,
        Part::Move => bars(&area, measured, &[WHOLE], away)?,
        Part::Alarms => bars(&area, measured, &[PAUSE], PAUSE)?,
        Part::Writes => bars(
            &area,
            measured,
            &[SMALL_FILE],
            "KiB written per commit of 16 KiB",
        )?,
        Part::Database => bars(
            &area,
            measured,
            &[CLIENTS[0].0],
            "commits per second of one client, median",
        )?,
        Part::Create => bars(
            &area,
            measured,
            &[HEALTHY],
            "seconds until the store is healthy, median",
        )?,
        Part::Send => bars(&area, measured, &["ms"], "ms for one send, median")?,
        Part::State => {
            let all = [
                ("snapshot", points("snapshot, ", "ms")),
                ("refresh", points("refresh, ", "ms")),
                ("C loop", points("snapshot, ", "C loop, ms")),
                ("drbdsetup status", points("snapshot, ", "drbdsetup, ms")),
            ];
            lines(&area, &all, "resources", "ms")?;
        }
        Part::Stores | Part::Containers | Part::Nodes => {
            let all = OPERATIONS.map(|column| (column.trim_end_matches(", s"), points("", column)));
            lines(&area, &all, &part.name(), "seconds")?;
        }
    }
    Ok(whole.present()?)
}

/// A bar for each row, of the medians of these columns.
fn bars(area: &Area<'_>, measured: &Measured, columns: &[&str], unit: &str) -> Result<()> {
    let ends = |row| {
        let lengths = columns
            .iter()
            .map(move |column| measured.median(row, column).unwrap_or(0.0));
        lengths.scan(0.0, |end, length| {
            Some((std::mem::replace(end, *end + length), *end))
        })
    };
    let all = measured.names().flat_map(|row| {
        ends(row)
            .map(|(_, end)| end)
            .chain(measured.samples(row, WHOLE).iter().copied())
    });
    let mut chart = ChartBuilder::on(area)
        .margin(20)
        .margin_top(40)
        .margin_left(if measured.rows.len() > 8 { 240 } else { 200 })
        .x_label_area_size(45)
        .build_cartesian_2d(
            0.0..all.fold(1.0, f64::max) * 1.03,
            -(measured.rows.len() as f64)..0.0,
        )?;
    chart
        .configure_mesh()
        .disable_y_mesh()
        .max_light_lines(0)
        .label_style(FONT)
        .x_label_formatter(&|x| number(Some(*x)))
        .x_desc(unit)
        .draw()?;
    for (row, at) in measured.names().zip(0..) {
        let top = -f64::from(at);
        let (_, y) = chart.backend_coord(&(0.0, top - 0.4));
        area.draw(&Text::new(row, (10, y - 5), FONT))?;
        let parts = ends(row).zip(COLOURS);
        chart.draw_series(parts.map(|((from, to), colour)| {
            Rectangle::new([(from, top - 0.15), (to, top - 0.65)], colour.filled())
        }))?;
        let runs = measured.samples(row, WHOLE).iter();
        chart.draw_series(
            runs.map(|ms| Circle::new((*ms, top - 0.78), 2, BLACK.mix(0.6).filled())),
        )?;
    }
    if columns.len() > 1 {
        legend(area, columns.iter().copied())?;
    }
    Ok(())
}

/// Both axes are logarithmic.
fn lines(area: &Area<'_>, all: &[Line<'_>], x: &str, y: &str) -> Result<()> {
    let range = |of: fn(&(f64, f64)) -> f64| {
        let values = || all.iter().flat_map(|(_, points)| points).map(of);
        let [least, most] = [f64::min, f64::max].map(|pick| values().reduce(pick).unwrap_or(1.0));
        (least.min(1.0) / 1.2..most.max(10.0) * 1.2).log_scale()
    };
    let mut chart = ChartBuilder::on(area)
        .margin(20)
        .margin_top(40)
        .x_label_area_size(45)
        .y_label_area_size(70)
        .build_cartesian_2d(range(|point| point.0), range(|point| point.1))?;
    let label = |value: &f64| number(Some(*value));
    chart
        .configure_mesh()
        .max_light_lines(0)
        .label_style(FONT)
        .x_label_formatter(&label)
        .y_label_formatter(&label)
        .x_desc(x)
        .y_desc(y)
        .draw()?;
    for ((_, points), colour) in all.iter().zip(COLOURS) {
        chart.draw_series(
            LineSeries::new(points.clone(), colour.filled().stroke_width(2)).point_size(3),
        )?;
    }
    legend(area, all.iter().map(|(name, _)| *name))
}

fn legend<'a>(area: &Area<'_>, names: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut x = 200;
    for (name, colour) in names.zip(COLOURS) {
        area.draw(&Rectangle::new([(x, 12), (x + 12, 24)], colour.filled()))?;
        area.draw(&Text::new(name, (x + 17, 13), FONT))?;
        x += 40 + 7 * i32::try_from(name.len())?;
    }
    Ok(())
}
