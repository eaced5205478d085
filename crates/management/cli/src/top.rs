//! `gemel top`: the volumes and hosts that make the load.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::show::table;
use gemel_rpc::management::{GetLoadRequest, IoLoad, Load};
use gemel_rpc::size::show as size;
use gemel_rpc::time::{parse_duration, show_duration};

/// `gemel top`
#[derive(Debug, Args)]
pub struct TopArguments {
    /// Show the averages over this period, such as 15min or 8h, up to one day (default: 4s).
    #[arg(long, value_name = "PERIOD", value_parser = |text: &str| parse_duration(text).map_err(|error| error.to_string()))]
    last: Option<Duration>,
    /// Count only this volume.
    #[arg(long)]
    volume: Option<String>,
    /// Count only this host.
    #[arg(long, value_name = "IQN")]
    host: Option<String>,
    /// The order of the rows.
    #[arg(long, default_value = "iops")]
    sort: Order,
    /// Maximum number of rows in each table.
    #[arg(long, default_value_t = 12)]
    rows: usize,
    /// Print this many pages, two seconds apart (default: until Ctrl-C on a terminal, otherwise one).
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Print one page.
    #[arg(long, conflicts_with = "count")]
    once: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Order {
    Iops,
    Throughput,
    Latency,
}

/// Runs the command.
pub async fn run(client: &mut Client, output: Output, arguments: TopArguments) -> Result<(), CliError> {
    let TopArguments { last, volume, host, sort, rows, count, once } = arguments;
    let is_live = std::io::stdout().is_terminal() && !output.is_json() && !once && count.is_none();
    let seconds = last.map_or(0, |last| last.as_secs().max(1));
    let request =
        GetLoadRequest { seconds, volume: volume.unwrap_or_default(), initiator: host.unwrap_or_default() };
    for number in 0..count.unwrap_or(if is_live { u64::MAX } else { 1 }) {
        if number > 0 {
            tokio::time::sleep(INTERVAL).await;
        }
        let mut load = client.get_load(request.clone()).await?.into_inner();
        for list in [&mut load.volumes, &mut load.hosts] {
            list.sort_by_key(|row| {
                std::cmp::Reverse(match sort {
                    Order::Iops => row.reads + row.writes,
                    Order::Throughput => row.bytes_per_second(),
                    Order::Latency => row.latency_us(),
                })
            });
        }
        if is_live {
            output.clear_screen()?;
        }
        output.one(&load, |load| page(load, rows))?;
    }
    Ok(())
}

/// A latency in milliseconds; `-` if there was no command.
pub fn latency(microseconds: u64) -> String {
    if microseconds == 0 { "-".to_owned() } else { format!("{:.2}ms", microseconds as f64 / 1000.0) }
}

fn page(load: &Load, rows: usize) -> String {
    let total = load.total.clone().unwrap_or_default();
    let (period, bytes) = (show_duration(load.seconds), size(total.bytes_per_second()));
    let mut page =
        format!("Last {period}: {} IOPS, {bytes}/s, latency {}\n", total.iops(), latency(total.latency_us()));
    for node in &load.missing_nodes {
        page += &format!("  warning: node {node} is not included, because it is down\n");
    }
    if load.series.len() > 4 {
        let peak = |value: fn(&IoLoad) -> u64| load.series.iter().map(value).max().unwrap_or(0);
        let line = |value| sparkline(&load.series.iter().map(value).collect::<Vec<_>>());
        page += &format!(
            "  IOPS       {}  peak {}\n",
            line(IoLoad::iops as fn(&IoLoad) -> u64),
            peak(IoLoad::iops)
        );
        page += &format!(
            "  throughput {}  peak {}/s\n",
            line(IoLoad::bytes_per_second),
            size(peak(IoLoad::bytes_per_second))
        );
        page += &format!(
            "  latency    {}  peak {}\n",
            line(IoLoad::latency_us),
            latency(peak(IoLoad::latency_us))
        );
    }
    for (title, column, list) in [("Volumes", "VOLUME", &load.volumes), ("Hosts", "INITIATOR", &load.hosts)] {
        let row = |row: &IoLoad| {
            vec![
                row.name.clone(),
                row.read_iops.to_string(),
                row.write_iops.to_string(),
                format!("{}/s", size(row.read_bytes_per_second)),
                format!("{}/s", size(row.write_bytes_per_second)),
                latency(row.read_latency_us),
                latency(row.write_latency_us),
            ]
        };
        let head = [column, "READ IOPS", "WRITE IOPS", "READ", "WRITE", "READ LATENCY", "WRITE LATENCY"];
        page += &format!("\n{title}\n{}", table(&head, list.iter().take(rows).map(row)));
    }
    page
}

/// The values as bars, oldest first. Each bar is the maximum of the values that it stands for.
fn sparkline(values: &[u64]) -> String {
    let peak = values.iter().copied().max().unwrap_or(0).max(1);
    let bar = |part: &[u64]| BARS[(part.iter().copied().max().unwrap_or(0) * 7).div_ceil(peak) as usize];
    values.chunks(values.len().div_ceil(MAX_BARS).max(1)).map(bar).collect()
}

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const MAX_BARS: usize = 60;
const INTERVAL: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sparkline_keeps_peaks_and_shows_any_activity() {
        assert_eq!(sparkline(&[0, 1, 350, 700]), "▁▂▅█");
        let mut values = vec![0; 300];
        values[7] = 5;
        assert_eq!(sparkline(&values), format!("▁█{}", "▁".repeat(58)));
    }
}
