//! Draws the results as SVG: a bar for each goal, then the targets' rates in each case.

use crate::goals::Row;
use crate::report::{IOPS, Series};

/// The picture. Each goal and each case has its own scale, which starts at zero.
pub fn draw(rows: &[Row], series: &[Series]) -> String {
    let mut plot = Plot { elements: Vec::new(), y: LINE };
    plot.heading("Goals (solid mark: must; dashed mark: aim)");
    for row in rows {
        for part in &row.parts {
            let Some(value) = part.value else { continue };
            let scale = value.max(part.must).max(part.aim.unwrap_or(0.0));
            let colour = if part.meets(part.must) == Some(true) { "#4c9f70" } else { "#d1603d" };
            let label = format!("{}: {}", row.title, part.case);
            plot.bar(&label, value / scale, colour, &format!("{} {}", part.value_text(), part.verdict()));
            plot.mark(part.must / scale, "none");
            if let Some(aim) = part.aim {
                plot.mark(aim / scale, "3 2");
            }
        }
    }
    let mut cases = Vec::new();
    for case in series.iter().map(|series| (series.group, series.case)) {
        if !cases.contains(&case) {
            cases.push(case);
        }
    }
    for (group, case) in cases {
        plot.heading(&format!("{group}: {case}"));
        let targets = || series.iter().filter(|series| (series.group, series.case) == (group, case));
        let scale = targets().map(|series| series.median(IOPS)).fold(1.0, f64::max);
        for series in targets() {
            let rate = series.median(IOPS);
            plot.bar(series.target, rate / scale, "#4a7fb5", &format!("{rate:.0} IOPS"));
        }
    }
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{}' font-family='sans-serif' font-size='12'>\n\
         <rect width='100%' height='100%' fill='white'/>\n{}\n</svg>\n",
        plot.y + LINE,
        plot.elements.join("\n"),
    )
}

/// Lines of a picture, from top to bottom. Texts must not contain XML markup.
struct Plot {
    elements: Vec<String>,
    /// The baseline of the last line.
    y: f64,
}

impl Plot {
    fn heading(&mut self, text: &str) {
        self.y += 1.5 * LINE;
        self.elements.push(format!("<text x='10' y='{}' font-weight='bold'>{text}</text>", self.y));
    }

    /// A line with a bar that has `share` of the full length.
    fn bar(&mut self, label: &str, share: f64, colour: &str, value: &str) {
        self.y += LINE;
        let (y, length) = (self.y, if share.is_finite() { share * BAR_LENGTH } else { BAR_LENGTH });
        self.elements.extend([
            format!("<text x='{}' y='{y}' text-anchor='end'>{label}</text>", BAR_X - 8.0),
            format!("<rect x='{BAR_X}' y='{}' width='{length:.1}' height='12' fill='{colour}'/>", y - 10.0),
            format!("<text x='{}' y='{y}'>{value}</text>", BAR_X + BAR_LENGTH + 8.0),
        ]);
    }

    /// A mark across the last bar.
    fn mark(&mut self, share: f64, dashes: &str) {
        let (x, y) = (BAR_X + share * BAR_LENGTH, self.y - 12.0);
        self.elements.push(format!("<path d='M{x:.1} {y}v16' stroke='black' stroke-dasharray='{dashes}'/>"));
    }
}

/// In pixels.
const LINE: f64 = 18.0;
const BAR_X: f64 = 470.0;
const BAR_LENGTH: f64 = 360.0;
const WIDTH: f64 = 960.0;
