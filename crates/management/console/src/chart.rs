//! Time-series charts. The page carries the values, and `charts.js` draws them with uPlot. Without JavaScript, a chart
//! shows only its latest values.

use maud::{Html, html};
use serde_json::json;

use super::words::Language;

/// A line: its name, and its value in a sample.
pub type Line<'a, T> = (&'a str, &'a dyn Fn(&T) -> f64);

/// The samples that several charts share.
pub struct Series<'a, T> {
    pub language: Language,
    pub samples: &'a [T],
    pub time_ms: fn(&T) -> u64,
}

impl<T> Series<'_, T> {
    pub fn chart(&self, title: &str, lines: &[Line<'_, T>]) -> Html {
        let times = self.samples.iter().map(|sample| ((self.time_ms)(sample) / 1000) as f64).collect();
        let values =
            lines.iter().map(|(_, value)| self.samples.iter().map(|sample| rounded(value(sample))).collect());
        let columns: Vec<Vec<f64>> = std::iter::once(times).chain(values).collect();
        let names: Vec<_> = lines.iter().map(|(name, _)| name).collect();
        html! {
            figure data-key=(title) {
                figcaption { (title) }
                @match self.samples {
                    [_, .., last] => div.chart data-names=(json!(names)) data-values=(json!(columns)) {
                        p { @for (name, value) in lines { span { (name) " " (rounded(value(last))) } " " } }
                    },
                    _ => p.empty { (self.language.label("console-no-samples")) },
                }
            }
        }
    }
}

/// Keeps about three significant digits, which keeps the page small.
fn rounded(value: f64) -> f64 {
    let scale = match value {
        100.0.. => 1.0,
        1.0.. => 100.0,
        _ => 1000.0,
    };
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_carries_its_values_and_shows_the_latest() {
        let chart = |samples: &[(u64, f64)]| {
            let series = Series { language: Language::English, samples, time_ms: |sample| sample.0 };
            series.chart("IOPS", &[("reads", &|sample| sample.1)]).into_string()
        };
        let drawn = chart(&[(1000, 0.012_34), (2000, 4321.4)]);
        assert!(drawn.contains("[[1.0,2.0],[0.012,4321.0]]") && drawn.contains(">reads 4321<"), "{drawn}");
        assert!(chart(&[(1000, 1.0)]).contains("No data yet"));
    }
}
